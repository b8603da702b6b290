//! Policies that serve one capability or one namespace, on a cluster of three nodes.

use std::collections::BTreeSet;
use std::future::pending;

use quorate_client::{CallRequest, Client, Job, JobError, PolicySource, Worker};
use quorate_types::access::Role;
use quorate_types::policy_slot::{NAMESPACE_SCOPES_MAX, SCOPES_MAX};
use quorate_types::rollout::Plan;
use quorate_types::service::Consistency;
use quorate_types::view::PolicyView;
use quorate_types::{PolicyEpoch, Retry, TaskSpec};

use crate::harness::{TestCluster, assert_mentions, finished, quorate, start_all, until_async};

/// The kinds of work, by namespace and capability. Expectations are in this order.
const WORK: [(&str, &str); 4] =
    [("default", "llm"), ("default", "mail"), ("shop", "llm"), ("shop", "mail")];

/// Fails the first attempt of a task, so that the failure policy decides too.
async fn serve(job: Job) -> Result<&'static str, JobError> {
    if job.token.is_some() && job.attempt == 1 {
        Err(JobError::retryable("not yet"))
    } else {
        Ok("done")
    }
}

async fn slots(client: &Client) -> Vec<PolicyView> {
    client.policies(Consistency::Linearizable).await.expect("replies").policies
}

/// The name of the balancer with this epoch. All scopes share one sequence of epochs.
fn name_of(slots: &[PolicyView], epoch: PolicyEpoch) -> &str {
    let steps =
        slots.iter().filter(|it| it.slot.starts_with("balancer")).flat_map(|it| &it.history);
    steps
        .filter(|step| step.epoch == epoch)
        .map(|step| step.name.as_str())
        .next()
        .unwrap_or("unknown")
}

async fn call(
    node: &Client,
    (namespace, capability): (&str, &str),
    key: u32,
) -> Option<PolicyEpoch> {
    let request = CallRequest {
        namespace: namespace.to_owned(),
        key: Some(key.to_string()),
        ..CallRequest::new(capability, "x")
    };
    Some(node.try_call(&request).await.ok()?.policy_epoch)
}

/// Waits until every node routes the calls of each kind of work with these balancers.
async fn expect_calls(env: &TestCluster, balancers: [&str; 4]) {
    let slots = slots(&env.client).await;
    for node in (0..env.servers()).map(|index| env.at(index)) {
        until_async(&format!("calls are routed by {balancers:?}"), async || {
            let mut names = Vec::new();
            for work in WORK {
                names.push(name_of(&slots, call(&node, work, 0).await?));
            }
            (names == balancers).then_some(())
        })
        .await;
    }
}

/// Waits until the tasks of each kind of work get these balancers and failure policies.
async fn expect_tasks(env: &TestCluster, balancers: [&str; 4], failure: [&str; 4]) {
    until_async(&format!("tasks are handled by {balancers:?} and {failure:?}"), async || {
        let mut assigned_by = Vec::new();
        let mut retried_by = Vec::new();
        for (namespace, capability) in WORK {
            let spec = TaskSpec {
                namespace: namespace.to_owned(),
                capabilities: vec![capability.to_owned()],
                retry: Retry { attempts_max: 5, backoff_ms: 1, backoff_max_ms: 1, jitter_ppm: 0 },
                ..TaskSpec::default()
            };
            let id = env.client.submit(spec).await.expect("submitted").id;
            finished(&env.client, id).await;

            let why = env.client.explain(id, Consistency::Linearizable).await.expect("replies").why;
            assigned_by.push(why.history.decisions[0].policy.clone());
            retried_by.push(why.recoveries.first()?.policy.clone());
        }
        (assigned_by == balancers && retried_by == failure).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn scoped_policies_serve_only_their_own_work() {
    let mut env = TestCluster::sharded(3, 2).await;
    let workers = ["default", "shop"].map(|namespace| {
        let worker = Worker::new(env.connect()).name("worker").namespace(namespace).concurrency(4);
        tokio::spawn(worker.task("llm", serve).task("mail", serve).run_until(pending()))
    });

    env.run("policy apply round-robin --soak 0");
    env.run("policy apply standard --slot failure --soak 0");
    expect_calls(&env, ["round-robin"; 4]).await;

    first_version_is_tried_against_the_wider_policy(&env).await;
    narrowest_scope_wins(&env).await;
    limited_token_manages_only_its_namespace(&env).await;

    for node in 0..3 {
        env.kill_node(node).expect("killed");
    }
    start_all(&mut env).await;
    expect_calls(&env, ["weighted", "round-robin", "least-connections", "least-used"]).await;

    env.exits("policy rm", 2, &["--capability"]);
    env.exits("policy rm --capability lmm", 3, &["balancer/capability=lmm"]);
    env.run("policy rm --capability llm --for-namespace shop");
    expect_calls(&env, ["weighted", "round-robin", "weighted", "least-used"]).await;

    env.run("policy rm --capability llm");
    env.run("policy rm --slot failure --capability mail");
    let balancers = ["round-robin", "round-robin", "least-used", "least-used"];
    expect_calls(&env, balancers).await;
    expect_tasks(&env, balancers, ["standard"; 4]).await;

    workers.iter().for_each(tokio::task::JoinHandle::abort);
}

async fn first_version_is_tried_against_the_wider_policy(env: &TestCluster) {
    let slot = "balancer/capability=llm";
    let shown = env.exits("policy explain --capability llm", 0, &["has no policy", "[llm]"]);
    assert!(!shown.contains("[mail]"), "{shown}");

    // A shadow is asked about the calls of its scope, and decides none.
    env.exits("policy apply weighted --capability llm --shadow 1h", 0, &["inherited", "in shadow"]);
    let shadow = slots(&env.client).await.into_iter().find(|it| it.slot == slot);
    let shadow = shadow.and_then(|it| it.rollout).expect("a rollout").epoch;
    until_async("the shadow picks", async || {
        expect_calls(env, ["round-robin"; 4]).await;
        let arms = env.client.canary_report(slot).await.ok()?.arms;
        arms.iter().any(|arm| arm.epoch == shadow && arm.choices > 0).then_some(())
    })
    .await;
    env.exits("policy diff --capability llm", 0, &["weighted", "inherited"]);
    env.run("policy rollback --capability llm");
    env.exits("policy promote --capability llm", 4, &["quorate policy history --capability llm"]);

    // A canary gets a share of its own scope alone.
    env.run("policy apply weighted --capability llm --canary 50% --step 1h");
    let known = slots(&env.client).await;
    let node = env.at(1);
    let balancers_of = async |work| {
        let mut names = BTreeSet::new();
        for key in 0..16 {
            names.insert(name_of(&known, call(&node, work, key).await.expect("a reply")));
        }
        Vec::from_iter(names)
    };
    until_async("the canary decides", async || {
        (balancers_of(WORK[0]).await == ["round-robin", "weighted"]).then_some(())
    })
    .await;
    assert_eq!(balancers_of(WORK[1]).await, ["round-robin"]);

    env.run("policy promote --capability llm");
    expect_calls(env, ["weighted", "round-robin", "weighted", "round-robin"]).await;
    env.exits("policy rollback --capability llm", 0, &["inherited"]);
    expect_calls(env, ["round-robin"; 4]).await;
    env.exits("policy rollback --capability llm", 4, &["no policy of its own"]);
}

async fn narrowest_scope_wins(env: &TestCluster) {
    env.run("policy apply least-used --for-namespace shop --soak 0");
    env.run("policy apply fixed-retry --slot failure --capability mail --soak 0");
    let applied = env.run("policy apply weighted --capability llm --soak 0");
    assert!(!applied.contains("warning"), "{applied}");

    let balancers = ["weighted", "round-robin", "weighted", "least-used"];
    expect_calls(env, balancers).await;
    expect_tasks(env, balancers, ["standard", "fixed-retry", "standard", "fixed-retry"]).await;
    let shown = env.exits("policy explain --slot failure --capability mail", 0, &["fixed-retry"]);
    assert!(!shown.contains("standard"), "{shown}");

    let listed = env.run("policy ls");
    let order: Vec<&str> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
    let expected = [
        "balancer/capability=llm",
        "balancer/namespace=shop",
        "balancer",
        "failure/capability=mail",
        "failure",
    ];
    assert_eq!(order[1..6], expected, "{listed}");
}

async fn limited_token_manages_only_its_namespace(env: &TestCluster) {
    let namespaces = ["shop".to_owned()];
    let issued = env.client.create_token("shop", Role::Operator, &namespaces, None).await;
    let token = issued.expect("a token").token;
    let run = |command: &str, code| {
        let command = format!("policy {command}");
        let (exit, output) =
            tokio::task::block_in_place(|| quorate(&command, &env.targets, &token));
        assert_eq!(exit, Some(code), "{command}: {output}");
        output
    };

    let own = "--for-namespace shop --capability llm";
    run(&format!("apply least-connections {own} --soak 0"), 0);
    expect_calls(env, ["weighted", "round-robin", "least-connections", "least-used"]).await;
    for command in ["history", "diff", "explain", "replay round-robin"] {
        run(&format!("{command} {own}"), 0);
    }
    let listed = run("ls", 0);
    assert!(!listed.contains("weighted") && !listed.contains("round-robin"), "{listed}");

    let before = env.run("policy ls");
    for scope in ["", "--capability llm", "--for-namespace default"] {
        for command in ["apply bandit", "rollback", "history", "explain", "replay round-robin"] {
            assert_mentions(
                &run(&format!("{command} {scope}"), 5),
                &["limited to namespace `shop`"],
            );
        }
    }
    run("rm --capability llm", 5);
    assert_mentions(&run("explain --slot failure --for-namespace shop", 5), &["--shadow"]);
    assert_eq!(env.run("policy ls"), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn scopes_are_limited() {
    let env = TestCluster::of(1).await;
    let fill = async |prefix: &str, count: usize| {
        for nth in 0..count {
            let slot = format!("balancer/{prefix}{nth}");
            let source = PolicySource::Builtin("round-robin".to_owned());
            let plan = Plan { soak_ms: 0, ..Plan::default() };
            env.client.apply_policy(&slot, source, plan).await.expect(&slot);
        }
    };

    fill("namespace=shop/capability=c", NAMESPACE_SCOPES_MAX).await;
    env.exits("policy apply weighted --for-namespace shop", 2, &["a namespace has at most 16"]);
    fill("capability=c", SCOPES_MAX - NAMESPACE_SCOPES_MAX).await;
    env.exits("policy apply weighted --capability llm", 2, &["a cluster has at most 128"]);

    env.run("policy rm --capability c0");
    env.exits("policy apply weighted --capability llm", 0, &["no agent has the capability `llm`"]);
    env.exits(&format!("policy apply weighted --capability {}", "x".repeat(300)), 2, &["scope"]);
}
