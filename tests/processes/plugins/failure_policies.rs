//! The `failure` slot on a live cluster: swaps, circuit breakers, shadows and misbehaving plugins.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_client::{CallRequest, Client, ClientError, PolicyOptions, PolicySource};
use quorate_node::builtin::testing::{FAILING_AGENT, MISBEHAVING};
use quorate_types::problem::ProblemKind;
use quorate_types::replay::FailureDecision;
use quorate_types::rollout::{Plan, RolloutEvent};
use quorate_types::service::Consistency;
use quorate_types::view::PolicyView;
use quorate_types::{PolicyEpoch, Retry, TaskId, TaskSpec, TaskState};
use tokio::task::JoinHandle;

use crate::guests;
use crate::harness::{
    QUORATE, TestCluster, advances, agent, create_cluster, finished, metric, until_async,
    write_file,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The bodies of agents with the capability `dig`.
const FAILS: &str = "(call $internal)";
const ANSWERS: &str = "(call $inline (i32.const 64) (i32.const 6))";

/// Starts nodes with a healthy `echo` agent each. The first node also hosts `broken`, an `echo`
/// agent that always fails, and one `dig` agent for each body. The balancer is round-robin, which
/// does not avoid failing agents by itself. The cluster's client uses only the first node.
async fn start(nodes: u8, diggers: &[&str]) -> TestCluster {
    let mut env = TestCluster::launch(|dir| {
        let hosted = |name: &str, component: &[u8], slots| {
            agent(name, &write_file(dir, &format!("{name}.wasm"), component), slots)
        };
        let echo = |node| vec![agent(&format!("echo-{node}"), "dev-echo", 8)];
        let mut agents: Vec<_> = (1..=nodes).map(echo).collect();
        agents[0].push(hosted("broken", FAILING_AGENT, 8));
        for (number, body) in diggers.iter().enumerate() {
            agents[0].push(hosted(&format!("dig-{number}"), &guests::agent(&[], body), 1));
        }
        create_cluster(dir, nodes, agents)
    })
    .await;
    env.client = env.at(0);
    let registered = usize::from(nodes) + 1 + diggers.len();
    poll("all agents register", async || {
        (env.run("agent ls -o jsonl").lines().count() == registered).then_some(())
    })
    .await;
    env.run("policy apply round-robin --soak 0");
    env
}

async fn apply(env: &TestCluster, source: PolicySource, config: &str, soak_ms: u64) -> PolicyEpoch {
    let plan = Plan { soak_ms, ..Plan::default() };
    let options = PolicyOptions { plan, config: config.to_owned(), ..PolicyOptions::default() };
    env.client.apply_policy("failure", source, options).await.expect("applied").epoch
}

async fn failure_slot(env: &TestCluster) -> PolicyView {
    let all = env.client.policies(Consistency::Linearizable).await.expect("replies");
    all.policies.into_iter().find(|view| view.slot == "failure").expect("a failure policy")
}

/// The recorded decisions of one version on all nodes.
async fn decisions_of(env: &TestCluster, epoch: PolicyEpoch) -> Vec<FailureDecision> {
    let mut all = Vec::new();
    for node in 0..env.servers() {
        all.extend(env.at(node).failure_decisions(100).await.expect("replies"));
    }
    all.retain(|decision| decision.decided.epoch == epoch);
    all
}

/// A metric of the first node.
async fn sample(env: &TestCluster, name: &str) -> u64 {
    metric(&env.client, name).await.expect(name)
}

/// Waits for events of these kinds, in this order, from the start of the first node's history.
async fn expect_events(env: &TestCluster, names: &[&str]) {
    let mut events = env.client.cluster_events(None).await.expect("a stream");
    for name in names {
        until_async(name, async || {
            let event = events.next().await.expect("an open stream").expect("an event");
            (event.kind.name() == *name).then_some(())
        })
        .await;
    }
}

async fn poll<T>(what: &str, mut read: impl AsyncFnMut() -> Option<T>) -> T {
    until_async(what, async || {
        let seen = read().await;
        if seen.is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        seen
    })
    .await
}

/// Returns the number of attempts, or `None` if the agent failed.
async fn call(node: &Client, capability: &str, idempotent: bool) -> Option<u32> {
    let mut request = CallRequest::new(capability, "x");
    (request.idempotent, request.deadline) = (idempotent, Duration::from_secs(30));
    match node.call(&request).await {
        Ok(reply) => Some(reply.attempts),
        Err(ClientError::Refused(problem)) if problem.kind == ProblemKind::Agent => None,
        Err(error) => panic!("the cluster did not serve a call: {error}"),
    }
}

fn builtin(name: &str) -> PolicySource {
    PolicySource::Builtin(name.to_owned())
}

#[derive(Default)]
struct Progress {
    over: AtomicBool,
    succeeded: AtomicU64,
    failed: AtomicU64,
}

/// Idempotent `echo` calls and tasks through every node.
struct Load {
    progress: Arc<Progress>,
    clients: Vec<JoinHandle<Vec<TaskId>>>,
}

impl Load {
    fn start(env: &TestCluster) -> Self {
        let progress = Arc::new(Progress::default());
        let start = |node| tokio::spawn(Self::run(env.at(node), Arc::clone(&progress)));
        Self { clients: (0..env.servers()).map(start).collect(), progress }
    }

    async fn run(node: Client, progress: Arc<Progress>) -> Vec<TaskId> {
        let retry = Retry { attempts_max: 100, backoff_ms: 1, backoff_max_ms: 5, jitter_ppm: 0 };
        let spec = TaskSpec { capabilities: vec!["echo".to_owned()], retry, ..TaskSpec::default() };
        let mut tasks = Vec::new();
        while !progress.over.load(Ordering::Relaxed) {
            tasks.push(node.submit(spec.clone()).await.expect("no task is refused").id);
            for _call in 0..4 {
                let succeeded = call(&node, "echo", true).await.is_some();
                let counter = if succeeded { &progress.succeeded } else { &progress.failed };
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }
        tasks
    }

    /// Stops the load, checks that every task completes, and returns the number of failed calls.
    async fn finish(self, env: &TestCluster) -> u64 {
        self.progress.over.store(true, Ordering::Relaxed);
        for client in self.clients {
            for task in client.await.expect("every request is served") {
                let ended = finished(&env.client, task).await;
                assert_eq!(ended.state, TaskState::Completed, "{ended:?}");
            }
        }
        self.progress.failed.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn twenty_swaps_lose_nothing_and_each_policy_takes_effect() {
    let env = start(3, &[]).await;
    let policies = [
        ("fixed-retry", r#"{"pause-ms": 7}"#),
        ("adaptive-retry", r#"{"pause-ms": 1, "failures-max": 1, "eject-ms": 10}"#),
    ];
    apply(&env, builtin("fixed-retry"), "", 0).await;
    let load = Load::start(&env);
    for (name, config) in policies.into_iter().cycle().take(20) {
        let epoch = apply(&env, builtin(name), config, 0).await;
        advances("calls between swaps", &load.progress.succeeded, 10).await;
        let decisions = poll("a decision of the new policy", async || {
            Some(decisions_of(&env, epoch).await).filter(|decisions| !decisions.is_empty())
        })
        .await;
        for FailureDecision { decided, .. } in decisions {
            assert_eq!((decided.policy.as_str(), decided.fallback), (name, false));
            let is_fixed = name == "fixed-retry";
            assert_eq!(decided.actions == "retry after 7 ms", is_fixed, "{decided:?}");
            assert_eq!(decided.actions.starts_with("eject"), !is_fixed, "{decided:?}");
        }
    }
    assert_eq!(load.finish(&env).await, 0, "no call fails");
    expect_events(&env, &["breaker-opened", "breaker-closed"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn breaker_opens_and_closes() {
    // This agent fails its first eleven calls: ten open the breaker, and one is a probe.
    let recovers = format!(
        "(if (result i32) (i32.le_u (global.get $calls) (i32.const 11)) (then {FAILS}) (else {ANSWERS}))"
    );
    let env = start(1, &[&recovers, ANSWERS]).await;
    assert!(!env.run("policy ls").contains("failure"), "the slot is listed once it is used");
    let mut failed = 0;
    poll("the breaker opens", async || {
        failed += u32::from(call(&env.client, "echo", false).await.is_none());
        (sample(&env, "quorate_breakers_open").await > 0).then_some(())
    })
    .await;
    assert_eq!(failed, 10, "the default policy ejects the agent after ten failures");
    let agents = env.run("agent ls");
    let ejected: Vec<&str> = agents.lines().filter(|line| line.contains("ejected")).collect();
    assert!(matches!(ejected[..], [line] if line.contains("broken")), "{agents}");
    let explained = env.run("policy explain");
    assert!(
        explained.contains("standard") && explained.contains("eject for 30000 ms"),
        "{explained}"
    );

    env.run(r#"policy apply standard --slot failure --config {"open-ms":50} --soak 0"#);
    let opened = sample(&env, "quorate_breakers_opened_total").await;
    poll("three successful probes", async || {
        call(&env.client, "dig", false).await;
        (sample(&env, "quorate_breaker_probes_total").await >= 4).then_some(())
    })
    .await;
    assert_eq!(sample(&env, "quorate_breakers_opened_total").await, opened + 2);
    let half_open = "breaker-half-open";
    expect_events(&env, &[half_open, "breaker-opened", half_open, "breaker-closed"]).await;

    for (line, hint) in [
        ("policy apply fixed-retry", "--slot failure"),
        ("policy apply least-used --slot failure", "--slot balancer"),
        (r#"policy apply standard --slot failure --config {"windo":1}"#, "unknown key"),
        ("policy explain --slot other", "balancer"),
    ] {
        let (exit, output) = env.try_run(line);
        assert!(exit != Some(0) && output.contains(hint), "{line}: {exit:?}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_is_compared_then_promoted_and_rolled_back() {
    let env = start(1, &[]).await;
    let active = apply(&env, builtin("fixed-retry"), r#"{"pause-ms": 1}"#, 0).await;
    env.run("policy apply adaptive-retry --slot failure --shadow 1h");
    poll("the versions differ", async || {
        assert!(call(&env.client, "echo", true).await.is_some());
        let arms = env.client.canary_report("failure").await.expect("replies").arms;
        arms.iter()
            .any(|arm| arm.epoch != active && arm.choices > 3 && arm.differed > 0)
            .then_some(())
    })
    .await;
    assert_eq!(sample(&env, "quorate_breakers_opened_total").await, 0, "a shadow has no effect");
    assert!(env.run("policy diff --slot failure").contains("adaptive-retry"));
    assert!(!env.run("policy diff").contains("retry"), "the balancer's statistics are separate");
    let explained = env.run("policy explain --slot failure --last 100");
    let unused = explained.lines().filter(|line| line.contains("not used"));
    assert!(unused.clone().all(|line| line.contains("adaptive-retry")), "{explained}");
    assert!(unused.count() > 3 && explained.contains("eject"), "{explained}");

    env.run("policy promote --slot failure");
    poll("the promoted version ejects", async || {
        call(&env.client, "echo", true).await;
        (sample(&env, "quorate_breakers_opened_total").await > 0).then_some(())
    })
    .await;
    env.run("policy rollback --slot failure");
    assert_eq!(failure_slot(&env).await.name, "fixed-retry");
    assert!(env.run("policy history --slot failure").contains("withdrawn"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn misbehaving_policies_are_contained_reported_and_rolled_back() {
    let env = start(3, &[FAILS, FAILS]).await;
    let misbehaving = || PolicySource::Component(MISBEHAVING.into(), "misbehaving".to_owned());
    apply(&env, builtin("fixed-retry"), r#"{"pause-ms": 1}"#, 0).await;
    let load = Load::start(&env);
    for fault in ["everyone-dead", "nobody-dead", "retry-forever", "eject-all"] {
        let overruled = sample(&env, "quorate_failure_policy_overruled_total").await;
        let epoch = apply(&env, misbehaving(), &format!(r#"{{"{fault}": 1}}"#), 600_000).await;
        advances(fault, &load.progress.succeeded, 30).await;
        poll("the first node switches", async || {
            (sample(&env, "quorate_failure_policy_epoch").await == epoch.0).then_some(())
        })
        .await;
        // Both agents of this pool fail, and the call still ends with their error.
        assert_eq!(call(&env.client, "dig", true).await, None, "{fault}");
        if !fault.ends_with("dead") {
            assert!(sample(&env, "quorate_failure_policy_overruled_total").await > overruled);
        }
    }
    assert!(sample(&env, "quorate_breakers_open").await > 0);
    env.run("policy rollback --slot failure");
    poll("the rollback ends the ejections", async || {
        (sample(&env, "quorate_breakers_open").await == 0).then_some(())
    })
    .await;
    expect_events(&env, &["policy-fault"]).await;

    for fault in ["trap", "loop", "no-action"] {
        let config = format!(r#"{{"{fault}": 1, "after": 2}}"#);
        let epoch = apply(&env, misbehaving(), &config, 600_000).await;
        let slot =
            poll(fault, async || Some(failure_slot(&env).await).filter(|slot| slot.epoch > epoch))
                .await;
        let last = slot.history.iter().rfind(|step| step.epoch == epoch).expect("a step");
        assert_eq!((slot.name.as_str(), last.turn), ("fixed-retry", RolloutEvent::RolledBack));
        assert!(last.note.contains("native fallback"), "{fault}: {last:?}");
        advances(fault, &load.progress.succeeded, 10).await;
    }
    load.finish(&env).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scaffolded_policy_edited_to_give_up_does_so() {
    let env = start(1, &[]).await;
    let run = |dir: &Path, line: &str| {
        let mut command = Command::new(QUORATE);
        // The outer build's settings must not reach the plugin's build.
        let is_outer = |name: &String| name.contains("RUSTC") || name.contains("RUSTFLAGS");
        for name in std::env::vars().map(|(name, _value)| name).filter(is_outer) {
            command.env_remove(name);
        }
        let shared = Path::new(env!("CARGO_TARGET_TMPDIR"));
        command
            .env_remove("CARGO_TARGET_DIR")
            .env("CARGO_BUILD_BUILD_DIR", guests::wasi::build_dir());
        command.env("XDG_CACHE_HOME", shared).args(line.split(' ')).current_dir(dir);
        let output = tokio::task::block_in_place(|| command.output()).expect("spawned");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run(env.dir(), "plugin new quitter --world failure");
    let project = env.dir().join("quitter");
    guests::wasi::pin_dependencies(&project);
    let fetch = Command::new("cargo").arg("fetch").current_dir(&project).output();
    if !fetch.is_ok_and(|output| output.status.success()) {
        assert!(std::env::var_os("QUORATE_CI").is_none(), "the scaffold's crates are needed here");
        return eprintln!("skipped: the scaffold's crates cannot be downloaded");
    }
    let mut source = fs::read_to_string(project.join("src/lib.rs")).expect("a scaffold");
    let plan = source.find("fn plan(").expect("the scaffold has a plan");
    let body = plan + source[plan..].find("{\n").expect("a body") + 1;
    source.insert_str(body, "if true { return vec![Action::GiveUp]; }");
    fs::write(project.join("src/lib.rs"), source).expect("writable");
    guests::wasi::add_targets();
    run(&project, "plugin build");

    let retried = async || (call(&env.client, "echo", true).await == Some(2)).then_some(());
    poll("the default policy retries", retried).await;
    env.run(&format!("policy apply {} --slot failure", project.display()));
    let mut endings = BTreeSet::new();
    for _call in 0..20 {
        endings.insert(call(&env.client, "echo", true).await);
    }
    assert_eq!(endings, [None, Some(1)].into(), "a call on the broken agent fails at once");
    let explained = env.run("policy explain --slot failure");
    assert!(explained.contains("quitter") && explained.contains("give up"), "{explained}");
}
