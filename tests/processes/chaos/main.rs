//! Chaos test of real nodes and workers. Each node runs in its own network namespace, clients
//! record their operations, and a seed determines the fault schedule. After all faults are healed,
//! the history must be linearizable (Herlihy and Wing), no acknowledged write, task or blob
//! may be missing, no task may be completed twice, and all nodes must hold the same state.
//!
//! The default run checks the reports of [`partitions`], and then injects each network fault once.
//! The filter `partitions` runs only the first part. `docs/internals/soak.md` lists the flags.

#![expect(clippy::expect_used, reason = "a run that cannot go on has failed")]
#![allow(clippy::print_stdout, reason = "what it prints is its result")]

mod cluster;
mod faults;
mod gossip;
#[path = "../harness/mod.rs"]
mod harness;
#[path = "../history/mod.rs"]
mod history;
#[path = "../mounts/mod.rs"]
mod mounts;
mod netns;
mod partitions;
mod plan;
mod proxy;
mod report;
mod switch;
mod verify;
mod workload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::ChaosCluster;
use history::caller::Caller;
use history::checker::check_history;
use history::meter::Meter;
use history::recorder::{Load, Recorder, Transport};
use plan::{Plan, Schedule};
use quorate_client::{Client, ClientOptions};
use quorate_types::Time;
use quorate_types::history::History;
use quorate_types::rng::Rng;
use report::{Fault, WINDOW};
use tokio::time::sleep;
use workload::{TaskLog, WORKER, Workers};

/// The size of the active key set, and how often it rotates.
const KEYS: u64 = 64;
const KEY_ROTATION: Duration = Duration::from_secs(3);
/// The pause between recovery and the next fault.
const FAULT_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout after which a client tries another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_MAX: Duration = Duration::from_secs(20);

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some(at) = words.iter().position(|arg| arg == WORKER) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(workload::worker(&words[at + 1]));
        return;
    }
    if words.iter().any(|arg| arg == "--list") {
        return println!("chaos: test");
    }
    // A test name filter, as libtest accepts.
    let named = words.first().filter(|arg| !arg.starts_with('-'));
    let only_partitions = named.is_some_and(|name| name == "partitions");
    if !only_partitions && named.is_some_and(|name| !"chaos".contains(name.as_str())) {
        return println!("\ntest result: ok. 0 passed; 0 failed; 0 ignored");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let passed_all =
        runtime.expect("a runtime").block_on(run(&Plan::read(&words), only_partitions));
    let (result, passed) = if passed_all { ("ok", 1) } else { ("FAILED", 0) };
    println!("\ntest result: {result}. {passed} passed; {} failed; 0 ignored", 1 - passed);
    std::process::exit(i32::from(!passed_all));
}

/// Runs the plan, and returns whether all checks passed.
async fn run(plan: &Plan, only_partitions: bool) -> bool {
    println!("chaos: {plan:?}");
    // The directory is kept if a check fails.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder").keep();
    let started = ChaosCluster::start(&dir, plan).await;
    let Some(mut chaos) = mounts::need("namespaces, TAP devices, mounts and strace", started)
    else {
        return plan.brief;
    };
    if plan.faults.is_some() && plan.fault.is_none() && chaos.nodes == partitions::NODES {
        partitions::check(&chaos).await;
    } else {
        assert!(!only_partitions, "`partitions` runs with the default options");
    }
    if only_partitions {
        drop(chaos);
        std::fs::remove_dir_all(&dir).expect("I/O");
        return true;
    }
    // The margin covers the final checks.
    let meter = Arc::new(Meter::new(plan.duration_max + Duration::from_secs(600)));
    let task_log = TaskLog::new(Arc::clone(&meter));
    let recorder = Recorder::new(Arc::clone(&meter));
    let clients = recorder.start(transports(&chaos, plan.clients).await, load(plan));
    let urls = chaos.cluster.urls();
    let options = ClientOptions::new(urls.clone(), Some(chaos.cluster.token().to_owned()));
    let events =
        Client::new(options).expect("a client").events(None).await.expect("all nodes respond");
    let watching = tokio::spawn(workload::watch(events, task_log.clone()));
    let stop = Arc::<AtomicBool>::default();
    let submitting = tokio::spawn(workload::submit(
        chaos.client.clone(),
        task_log.clone(),
        plan.tasks,
        Arc::clone(&stop),
    ));
    let submitting_large = tokio::spawn(workload::submit_large(
        chaos.client.clone(),
        task_log.clone(),
        Arc::clone(&stop),
    ));
    let mut workers = Workers::start(&urls, chaos.cluster.token(), task_log.clone(), plan.workers);

    let faults = inject_faults(&mut chaos, &mut workers, plan, &meter).await;

    println!("all faults healed; checking the history");
    let ran = recorder.started_at.elapsed();
    stop.store(true, Ordering::Relaxed);
    submitting.await.expect("the submitter finishes");
    submitting_large.await.expect("the submitter finishes");
    let mut history = recorder.stop(clients).await;
    let served = meter.total();
    let mut violations = check_all(plan, &chaos, &task_log, &recorder, &mut history).await;
    drop(workers);
    watching.abort();
    chaos.cluster.stop(STOP_MAX);
    violations.extend(verify::directories(&chaos));
    violations.extend(verify::panics(&chaos));
    let is_observed = |at| report::is_in_flight(&history, Time::ZERO + (at - recorder.started_at));
    let coverage = report::coverage(&faults, plan.goal.rate, &meter, is_observed);
    println!("{}", coverage.table);
    println!(
        "{} faults counted, of {} kinds; {served} operations in {} s, {:.0} a second",
        coverage.counted,
        coverage.kinds.values().filter(|counted| **counted > 0).count(),
        ran.as_secs(),
        served as f64 / ran.as_secs_f64()
    );
    violations.extend(coverage.shortfall(&plan.goal));
    violations.iter().for_each(|violation| println!("FAILED: {violation}"));
    drop(chaos);
    if violations.is_empty() {
        std::fs::remove_dir_all(&dir).expect("I/O");
    } else {
        println!("node logs are in {}", dir.display());
    }
    violations.is_empty()
}

fn load(plan: &Plan) -> Load {
    Load {
        clients: plan.clients,
        keys: KEYS,
        rotation: KEY_ROTATION,
        deletes: true,
        seed: plan.seed,
    }
}

/// Two thirds of the clients use HTTP, and the others the native stream.
async fn transports(chaos: &ChaosCluster, count: u32) -> Vec<Transport> {
    let (urls, token) = (chaos.cluster.urls(), chaos.cluster.token());
    let mut transports = Vec::new();
    for number in 0..usize::try_from(count).expect("in range") {
        transports.push(if number % 3 == 2 {
            let mut urls = urls.clone();
            urls.rotate_left(number % chaos.nodes);
            let client = harness::client_with_timeout(urls, token, REQUEST_TIMEOUT);
            Transport::Stream(client.connect_stream().await.expect("all nodes serve"))
        } else {
            Transport::Http(Caller::new(&urls, token, number, REQUEST_TIMEOUT))
        });
    }
    transports
}

/// Injects the planned faults, waiting for the cluster and the load to recover after each.
async fn inject_faults(
    chaos: &mut ChaosCluster,
    workers: &mut Workers,
    plan: &Plan,
    meter: &Meter,
) -> Vec<Fault> {
    let mut rng = Rng::new(plan.seed);
    let mut schedule = Schedule::new(plan.kinds.clone());
    let (rate_min, mut faults) = (f64::from(plan.goal.rate), Vec::new());
    // Measure one window before the first fault.
    sleep(WINDOW).await;
    let started_at = Instant::now();
    while needs_more(plan, &faults, meter, started_at.elapsed()) {
        let waits = Instant::now() + plan.recovery_max;
        // Each fault needs its own measurement of the load.
        sleep(FAULT_INTERVAL).await;
        while meter.rate(Instant::now(), WINDOW) < rate_min && Instant::now() < waits {
            sleep(Duration::from_millis(50)).await;
        }
        let Some(kind) = schedule.next(&mut rng) else { break };
        let (rate, requested) = (meter.rate(Instant::now(), WINDOW), Instant::now());
        let at = faults::inject_fault(chaos, workers, kind, &mut rng).await;
        let took = requested.elapsed();
        if let Err(reason) = chaos.wait_ready().await {
            let index = chaos.cluster.dir().display();
            panic!("after {} ({at:?}) the cluster did not recover: {reason}; {index}", kind.name());
        }
        let meanwhile = meter.rate(requested + took, took.max(Duration::from_millis(500)));
        println!(
            "{:>6.1} s  {:<26} after {rate:>5.0} op/s, then {meanwhile:>5.0}; it took {:>5} ms, \
             ready after {:>5} ms{}",
            (requested - started_at).as_secs_f64(),
            kind.name(),
            took.as_millis(),
            requested.elapsed().as_millis(),
            at.as_ref().err().map_or_else(String::new, |reason| format!("; skipped: {reason}"))
        );
        faults.push(Fault { kind, at });
    }
    faults
}

/// Whether the run must inject another fault.
fn needs_more(plan: &Plan, faults: &[Fault], meter: &Meter, elapsed: Duration) -> bool {
    if let Some(count) = plan.faults {
        return faults.len() < count;
    }
    // Only the final report has the history, which shows the operations in flight.
    let coverage = report::coverage(faults, plan.goal.rate, meter, |_at| true);
    let is_short = coverage.shortfall(&plan.goal).is_some();
    elapsed < if is_short { plan.duration_max } else { plan.duration }
}

/// Runs the final checks that need live nodes, and returns the violations.
async fn check_all(
    plan: &Plan,
    chaos: &ChaosCluster,
    task_log: &TaskLog,
    recorder: &Recorder,
    history: &mut History,
) -> Vec<String> {
    let mut violations = Vec::new();
    verify::read_all(chaos, recorder.started_at, history).await;
    let since = Instant::now();
    let keys = check_history(history);
    println!(
        "keys: {} operations on {} keys, {} writes acknowledged, {} unknown; checked in {} ms: \
         {} keys not linearizable, {} inconclusive",
        keys.operations,
        keys.keys,
        keys.acknowledged,
        keys.unknown,
        since.elapsed().as_millis(),
        keys.violations.len(),
        keys.inconclusive.len()
    );
    violations.extend(keys.violations);
    violations.extend(
        keys.inconclusive
            .into_iter()
            .map(|key| format!("{key}: the linearizability check hit its step limit")),
    );
    match verify::tasks(chaos, task_log).await {
        Ok(tasks) => {
            println!(
                "tasks: {} acknowledged, {} completions acknowledged; {} lost, {} completed twice",
                tasks.acknowledged,
                tasks.completions,
                tasks.lost.len(),
                tasks.twice.len()
            );
            if tasks.acknowledged == 0 && plan.tasks > 0 {
                violations
                    .push("no task was acknowledged, so the task checks prove nothing".to_owned());
            }
            violations.extend(tasks.lost);
            violations.extend(tasks.twice);
            violations.extend(tasks.missing_events);

            let unreadable = verify::blobs(chaos, &tasks.blobs).await;
            println!("blobs: {} read back, {} lost", tasks.blobs.len(), unreadable.len());
            if tasks.blobs.is_empty() {
                violations.push("no task had a blob, so the blob check proves nothing".to_owned());
            }
            violations.extend(unreadable);
        }
        Err(why) => violations.push(why),
    }
    match verify::common_state(chaos).await {
        Ok((index, digest)) => println!("states: all nodes hold {digest} at {index}"),
        Err(why) => violations.push(why),
    }
    violations
}
