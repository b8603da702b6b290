//! Keys, locks and elections on real processes: the CLI, leader failures, and lock handover after
//! the holder is killed.

use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::harness::{
    Program, QUORATE, TIMEOUT, TestCluster, advances, checks_timing, leader_index, until,
};
use crate::history::caller::Caller;
use crate::history::checker::{CheckResult, check_history};
use crate::history::meter::Meter;
use crate::history::recorder::{Load, Recorder, Transport};
use crate::mounts::signal;
use quorate_cli::local::LocalCluster;
use quorate_types::Time;
use quorate_types::history::{Completion, History, Invocation};
use quorate_types::service::Consistency;
use serde_json::Value;

const NAMESPACE: &str = "default";

/// Runs `quorate` against a cluster.
fn quorate(cluster: &LocalCluster, arguments: &[&str]) -> Output {
    let url = cluster.urls().join(",");
    let mut command = Command::new(QUORATE);
    command.args(["--url", &url, "--token", cluster.token()]).args(arguments);
    command.output().expect("a live node")
}

fn stdout_of(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{:?}: {errors}", output.status);
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn code(output: &Output) -> Option<i32> {
    output.status.code()
}

/// Whether the only lock or election has one waiter.
fn has_one_waiter(cluster: &LocalCluster, noun: &str) -> Option<()> {
    let listed = stdout_of(&quorate(cluster, &[noun, "ls", "-o", "jsonl"]));
    let lock_state: Value = serde_json::from_str(listed.lines().next()?).ok()?;
    (lock_state["waiting"].as_array()?.len() == 1).then_some(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_puts_gets_guards_and_lists_keys() {
    let cluster = TestCluster::of(3).await;
    let run = |arguments: &[&str]| quorate(&cluster, arguments);
    stdout_of(&run(&["kv", "put", "app/a", "one", "--if-absent"]));
    assert_eq!(stdout_of(&run(&["kv", "get", "app/a"])), "one");
    assert_eq!(code(&run(&["kv", "put", "app/a", "two", "--if-version", "7"])), Some(4));
    assert_eq!(code(&run(&["kv", "get", "app/none"])), Some(3));
    assert!(stdout_of(&run(&["kv", "ls", "ap"])).contains("app/a"), "any prefix can be listed");
    assert_eq!(code(&run(&["kv", "del", "app", "--prefix"])), Some(2), "spans partition keys");
    let listed = stdout_of(&run(&["kv", "ls", "app/", "-o", "jsonl"]));
    let record: Value = serde_json::from_str(&listed).expect("one line of JSON");
    assert_eq!((&record["key"], &record["version"]), (&"app/a".into(), &1.into()));
    let txn = cluster.dir().join("txn.json");
    let text = r#"{"compare": [{"key": "app/a", "is": {"version": 1}}],
        "then": [{"put": {"key": "app/b", "value": {"text": "x"}}}]}"#;
    std::fs::write(&txn, text).expect("written");
    let done = stdout_of(&run(&["kv", "txn", txn.to_str().expect("text"), "-o", "json"]));
    assert_eq!(serde_json::from_str::<Value>(&done).expect("JSON")["held"], true);
    let deleted = stdout_of(&run(&["kv", "del", "app/", "--prefix", "-o", "json"]));
    assert_eq!(serde_json::from_str::<Value>(&deleted).expect("JSON")["deleted"]["count"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_runs_under_lock_with_increasing_token() {
    let cluster = TestCluster::of(3).await;
    let under = |script: &str| quorate(&cluster, &["lock", "app/lock", "--", "sh", "-c", script]);
    let token = || -> u64 {
        stdout_of(&under("echo $QUORATE_FENCING_TOKEN")).trim().parse().expect("a number")
    };
    let first = token();
    assert_eq!(code(&under("exit 7")), Some(7), "the exit code is the command's");
    assert!(token() > first);

    // The holder is killed while another process waits. The TTL is far longer than the test's
    // deadline, so only the connection reset can release the lock in time.
    let url = cluster.urls().join(",");
    let arguments =
        ["--url", &url, "--token", cluster.token(), "lock", "app/lock", "--ttl", "600", "--"];
    let script = |script| [&arguments[..], &["sh", "-c", script]].concat();
    let log = cluster.dir().join("holder");
    let mut holder = Program::start(&script("echo held; exec sleep 60"), log, &[]);
    assert_eq!(holder.first_line(), "held\n");
    let log = cluster.dir().join("waiter");
    let mut waiter = Program::start(&script("echo held"), log, &[]);
    until("the waiter waits", || has_one_waiter(&cluster, "lock"));
    let killed = Instant::now();
    holder.signal("KILL");
    assert!(waiter.end().success());
    assert_eq!(waiter.first_line(), "held\n");
    assert!(!checks_timing() || killed.elapsed() < Duration::from_secs(20), "slow lock handover");
}

/// Starts `quorate` against a cluster, and returns a reader of its JSON lines.
fn follow(cluster: &LocalCluster, command: &str) -> (Program, impl FnMut() -> Value + use<>) {
    let (url, token) = (cluster.urls().join(","), cluster.token());
    let fragments = format!("--url {url} --token {token} -o jsonl {command}");
    let mut program =
        Program::start(&fragments.split(' ').collect::<Vec<_>>(), cluster.dir().join("log"), &[]);
    let lines = program.json_lines();
    (program, lines)
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_observes_elections_and_watches_keys() {
    let cluster = TestCluster::of(3).await;
    let follow = |command: &str| follow(&cluster, command);
    let (mut first, mut first_lines) = follow("elect app/leader --value a");
    let token = first_lines()["token"].as_u64().expect("a number");
    let (_observer, mut observed) = follow("elect observe app/leader");
    assert_eq!(observed()["holder"]["token"], token);
    let (_second, mut second_lines) = follow("elect app/leader --value b");
    until("the second waits", || has_one_waiter(&cluster, "elect"));
    first.signal("TERM");
    assert!(first.end().success(), "it resigns");
    let next = second_lines()["token"].as_u64().expect("a number");
    assert!(next > token);
    let holder = observed()["holder"].take();
    assert_eq!((&holder["token"], &holder["value"]["text"]), (&next.into(), &"b".into()));

    let put = |value| stdout_of(&quorate(&cluster, &["-o", "json", "kv", "put", "app/a", value]));
    let one: Value = serde_json::from_str(&put("one")).expect("JSON");
    put("two");
    let after = one["put"]["revision"].as_str().unwrap_or_else(|| panic!("no revision in {one}"));
    let (_watcher, mut changed) = follow(&format!("kv watch app/ --prefix --after {after}"));
    let change = changed();
    assert!(change.to_string().contains(r#""text":"two""#), "{change}");
}

#[tokio::test(flavor = "multi_thread")]
async fn puts_apply_once_across_leader_kill() {
    const PUTS: u64 = 300;
    let mut cluster = TestCluster::of(3).await;
    let client = cluster.connect();
    let leader = leader_index(&client).await;
    let link = client.connect_stream().await.expect("connected");
    let mut putting = tokio::task::JoinSet::new();
    for client in 0..4 {
        let link = link.clone();
        putting.spawn(async move {
            for put in 0..PUTS / 4 {
                let value = format!("{client}/{put}");
                link.put(NAMESPACE, "app/a", value.as_str().into()).await.expect("acknowledged");
            }
        });
    }
    let (half, _) = tokio::join!(
        async {
            loop {
                let read = link.get(NAMESPACE, "app/a", Consistency::Stale).await.expect("read").0;
                if read.is_some_and(|record| record.version >= PUTS / 4) {
                    break cluster.kill_node(leader).expect("killed");
                }
            }
        },
        async { while putting.join_next().await.is_some_and(|one| one.is_ok()) {} }
    );
    assert!(!checks_timing() || half.elapsed() < TIMEOUT);
    let (found, _) = link.get(NAMESPACE, "app/a", Consistency::Linearizable).await.expect("read");
    assert_eq!(found.expect("present").version, PUTS, "each once");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn history_is_linearizable_when_leaders_are_killed() {
    check_history_under(LeaderFault::Kill).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_linearizable_when_leaders_are_paused() {
    check_history_under(LeaderFault::Pause).await;
}

enum LeaderFault {
    Kill,
    Pause,
}

/// Records a history while two successive leaders suffer this fault, then checks the history.
async fn check_history_under(fault: LeaderFault) {
    /// Acknowledged puts before, during and after each fault.
    const PUTS: u64 = 100;
    let mut cluster = TestCluster::of(3).await;
    let client = cluster.connect();
    let recorder = Recorder::new(Arc::new(Meter::new(TIMEOUT)));
    let load =
        Load { clients: 8, keys: 4, rotation: Duration::from_secs(2), deletes: true, seed: 7 };
    let mut transports = Vec::new();
    for number in 0..4 {
        transports.push(Transport::Stream(client.connect_stream().await.expect("connected")));
        let timeout = Duration::from_secs(2);
        transports.push(Transport::Http(Caller::new(
            &cluster.urls(),
            cluster.token(),
            number,
            timeout,
        )));
    }
    let running = recorder.start(transports, load);
    for _round in 0..2 {
        advances("puts before the fault", &recorder.puts, PUTS).await;
        let leader = leader_index(&client).await;
        let pid = cluster.pid(leader).expect("the leader runs");
        match fault {
            LeaderFault::Kill => {
                cluster.kill_node(leader).expect("the leader runs");
            }
            LeaderFault::Pause => signal(pid, "STOP"),
        }
        advances("puts under a new leader", &recorder.puts, PUTS).await;
        match fault {
            LeaderFault::Kill => cluster.start_node(leader).expect("the node restarts"),
            LeaderFault::Pause => signal(pid, "CONT"),
        }
        cluster.wait_ready(leader, TIMEOUT).await.expect("ready");
    }
    advances("puts after the faults", &recorder.puts, PUTS).await;
    let result = check_history(&recorder.stop(running).await);
    assert!(result.acknowledged > 100, "too few writes were recorded: {result:?}");
    assert!(result.violations.is_empty() && result.inconclusive.is_empty(), "{result:?}");
}

/// Checks a sequential history of these operations.
fn check_sequence(answers: &[(Invocation, Completion)]) -> CheckResult {
    let mut history = History::default();
    for (at, (requested, end)) in (0..).zip(answers) {
        let index = history.invoke(1, "app/a", requested.clone(), Time(2 * at));
        history.complete(index, end.clone(), Time(2 * at + 1));
    }
    check_history(&history)
}

#[test]
fn checker_detects_lost_write_stale_read_and_duplicate_put() {
    let put = |value: &str, version| (Invocation::Put(value.to_owned()), Completion::Put(version));
    let read = |value: &str, version| {
        (Invocation::Get, Completion::Found(Some((value.to_owned(), version))))
    };
    let cas = |version, end| (Invocation::PutIf { version, value: "c".to_owned() }, end);
    let unknown = (Invocation::Put("u".to_owned()), Completion::Unknown);
    let nothing = (Invocation::Get, Completion::Found(None));
    let valid = [
        vec![
            put("a", 1),
            put("b", 2),
            read("b", 2),
            cas(2, Completion::Put(3)),
            cas(2, Completion::Mismatch),
        ],
        vec![unknown.clone(), put("a", 2), cas(0, Completion::Unknown), read("a", 2)],
        vec![unknown.clone(), put("a", 1), read("u", 2)],
        vec![
            put("a", 1),
            (Invocation::Delete, Completion::Deleted(true)),
            nothing.clone(),
            put("b", 1),
        ],
    ];
    for history in valid {
        assert_eq!(check_sequence(&history).violations, Vec::<String>::new());
    }
    let broken = [
        vec![put("a", 1), nothing],
        vec![put("a", 1), put("b", 2), read("a", 1)],
        vec![put("a", 1), put("b", 3)],
        vec![put("a", 1), cas(2, Completion::Put(3))],
        vec![put("a", 1), cas(1, Completion::Mismatch)],
        vec![put("a", 1), (Invocation::Delete, Completion::Deleted(false))],
        vec![put("a", 1), unknown, read("u", 3)],
    ];
    for history in broken {
        assert_eq!(check_sequence(&history).violations.len(), 1, "{history:?}");
    }
}
