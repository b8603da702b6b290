//! Chaos test of real nodes and workers. Each node runs in its own network namespace, clients
//! record their operations, and a seed determines the fault schedule. After all faults are healed,
//! the history must be linearizable (Herlihy and Wing), no acknowledged write or task may be
//! missing, no task may be completed twice, and all nodes must hold the same state.
//!
//! The default run takes a minute. For a long run, use `cargo test --release -p quorate-cli --test
//! chaos -- --minutes 10`. Other flags are `--nodes`, `--seed`, `--seconds`, `--clients`,
//! `--workers`, `--tasks`, `--only KIND,KIND` and `--fault NAME`, which enables one of the
//! simulator's injected bugs for the run to find.

#![expect(clippy::expect_used, reason = "a run that cannot go on has failed")]
#![allow(clippy::print_stdout, reason = "what it prints is its result")]

mod switch;
mod proxy;
mod verify;
mod faults;
#[path = "../history/mod.rs"]
mod history;
#[path = "../mounts/mod.rs"]
mod mounts;
mod plan;
mod report;
mod netns;
#[path = "../harness/mod.rs"]
mod harness;
mod cluster;
mod workload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use history::caller::Caller;
use history::checker::judge;
use history::meter::Meter;
use history::recorder::{Asker, Load, Recorder};
use plan::{Plan, Schedule};
use quorate_client::{Client, ClientOptions};
use quorate_types::history::History;
use quorate_types::rng::Rng;
use report::{Fault, WINDOW};
use tokio::time::sleep;
use cluster::Town;
use workload::{Books, WORKER, Workers};

/// The size of the active key set, and how often it rotates.
const KEYS: u64 = 64;
const TURN: Duration = Duration::from_secs(3);
/// The pause between recovery and the next fault. Ten rounds of all kinds fit into ten minutes.
const BETWEEN: Duration = Duration::from_millis(500);
/// The timeout after which a client tries another node.
const PATIENCE: Duration = Duration::from_secs(1);
/// The time limit for a graceful shutdown.
const STOP_MAX: Duration = Duration::from_secs(20);

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some(at) = words.iter().position(|word| word == WORKER) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(workload::worker(&words[at + 1]));
        return;
    }
    if words.iter().any(|word| word == "--list") {
        return println!("chaos: test");
    }
    // A test name filter, as libtest accepts.
    let named = words.first().filter(|word| !word.starts_with('-'));
    if named.is_some_and(|name| !"chaos".contains(name.as_str())) {
        return println!("\ntest result: ok. 0 passed; 0 failed; 0 ignored");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let sound = runtime.expect("a runtime").block_on(run(&Plan::read(&words)));
    let (word, passed) = if sound { ("ok", 1) } else { ("FAILED", 0) };
    println!("\ntest result: {word}. {passed} passed; {} failed; 0 ignored", 1 - passed);
    std::process::exit(i32::from(!sound));
}

/// Runs the plan, and returns whether all checks passed.
async fn run(plan: &Plan) -> bool {
    println!("chaos: {plan:?}");
    // The directory is kept if a check fails.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder").keep();
    let founded = Town::found(&dir, plan).await;
    let Some(mut town) = mounts::need("namespaces, TAP devices, mounts and strace", founded) else {
        return plan.brief;
    };
    // The margin covers the final checks.
    let meter = Arc::new(Meter::new(plan.span + Duration::from_secs(600)));
    let books = Books::new(Arc::clone(&meter));
    let recorder = Recorder::new(Arc::clone(&meter));
    let clients = recorder.start(askers(&town, plan.clients).await, load(plan));
    let urls = town.cluster.urls();
    let options = ClientOptions::new(urls.clone(), Some(town.cluster.token().to_owned()));
    let events = Client::new(options).expect("a client").events(None).await.expect("all serve");
    let watching = tokio::spawn(workload::watch(events, books.clone()));
    let stop = Arc::<AtomicBool>::default();
    let submitting = tokio::spawn(workload::submit(
        town.client.clone(),
        books.clone(),
        plan.tasks,
        Arc::clone(&stop),
    ));
    let mut workers = Workers::start(&urls, town.cluster.token(), books.clone(), plan.workers);

    let faults = torment(&mut town, &mut workers, plan, &meter).await;

    println!("all is healed; what was told is judged");
    let ran = recorder.begun.elapsed();
    stop.store(true, Ordering::Relaxed);
    submitting.await.expect("submitted to the end");
    let mut history = recorder.stop(clients).await;
    let served = meter.total();
    let mut complaints = judge_all(plan, &town, &books, &recorder, &mut history).await;
    drop(workers);
    watching.abort();
    town.cluster.stop(STOP_MAX);
    complaints.extend(verify::directories(&town));
    complaints.extend(verify::panics(&town));
    let tally = report::tally(&faults, plan.goal.rate, &meter, &history, recorder.begun);
    println!("{}", tally.table);
    println!(
        "{} faults counted, of {} kinds; {served} operations in {} s, {:.0} a second",
        tally.counted,
        tally.kinds.values().filter(|counted| **counted > 0).count(),
        ran.as_secs(),
        served as f64 / ran.as_secs_f64()
    );
    complaints.extend(tally.misses(&plan.goal));
    complaints.iter().for_each(|complaint| println!("BROKEN: {complaint}"));
    drop(town);
    if complaints.is_empty() {
        std::fs::remove_dir_all(&dir).expect("ours");
    } else {
        println!("what the nodes said lies in {}", dir.display());
    }
    complaints.is_empty()
}

fn load(plan: &Plan) -> Load {
    Load { clients: plan.clients, keys: KEYS, turn: TURN, deletes: true, seed: plan.seed }
}

/// Two thirds of the clients use HTTP, and the others the native stream.
async fn askers(town: &Town, count: u32) -> Vec<Asker> {
    let (urls, token) = (town.cluster.urls(), town.cluster.token());
    let mut askers = Vec::new();
    for number in 0..usize::try_from(count).expect("few") {
        askers.push(if number % 3 == 2 {
            let mut urls = urls.clone();
            urls.rotate_left(number % town.nodes);
            let mut options = ClientOptions::new(urls, Some(token.to_owned()));
            options.timeout = PATIENCE;
            let client = Client::new(options).expect("a client");
            Asker::Stream(client.connect_stream().await.expect("all nodes serve"))
        } else {
            Asker::Http(Caller::new(&urls, token, number, PATIENCE))
        });
    }
    askers
}

/// Injects faults until time is up, waiting for the cluster and the load to recover after each.
async fn torment(town: &mut Town, workers: &mut Workers, plan: &Plan, meter: &Meter) -> Vec<Fault> {
    let mut rng = Rng::new(plan.seed);
    let mut schedule = Schedule::new(plan.kinds.clone());
    let (rate_min, mut faults) = (f64::from(plan.goal.rate), Vec::new());
    // Measure one window before the first fault.
    sleep(WINDOW).await;
    let begun = Instant::now();
    while begun.elapsed() < plan.span {
        let waits = Instant::now() + plan.recovery_max;
        // Each fault needs its own measurement of the load.
        sleep(BETWEEN).await;
        while meter.rate(Instant::now(), WINDOW) < rate_min && Instant::now() < waits {
            sleep(Duration::from_millis(50)).await;
        }
        let Some(kind) = schedule.next(&mut rng) else { break };
        let (rate, asked) = (meter.rate(Instant::now(), WINDOW), Instant::now());
        let at = faults::befall(town, workers, kind, &mut rng).await;
        let took = asked.elapsed();
        if let Err(why) = town.whole().await {
            let place = town.cluster.dir().display();
            panic!("after {} ({at:?}) it does not come back: {why}; {place}", kind.name());
        }
        let meanwhile = meter.rate(asked + took, took.max(Duration::from_millis(500)));
        println!(
            "{:>6.1} s  {:<26} after {rate:>5.0} op/s, then {meanwhile:>5.0}; it took {:>5} ms, \
             whole after {:>5} ms{}",
            (asked - begun).as_secs_f64(),
            kind.name(),
            took.as_millis(),
            asked.elapsed().as_millis(),
            at.as_ref().err().map_or_else(String::new, |why| format!("; not done: {why}"))
        );
        faults.push(Fault { kind, at });
    }
    faults
}

/// Runs the final checks that need live nodes, and returns the violations.
async fn judge_all(
    plan: &Plan,
    town: &Town,
    books: &Books,
    recorder: &Recorder,
    history: &mut History,
) -> Vec<String> {
    let mut complaints = Vec::new();
    verify::read_all(town, recorder.begun, history).await;
    let since = Instant::now();
    let keys = judge(history);
    println!(
        "keys: {} operations on {} keys, {} writes acknowledged, {} unknown; judged in {} ms: \
         {} keys refuted, {} given up",
        keys.operations,
        keys.keys,
        keys.acknowledged,
        keys.unknown,
        since.elapsed().as_millis(),
        keys.refuted.len(),
        keys.given_up.len()
    );
    complaints.extend(keys.refuted);
    complaints.extend(keys.given_up.into_iter().map(|key| format!("{key} could not be judged")));
    match verify::tasks(town, books).await {
        Ok(tasks) => {
            println!(
                "tasks: {} acknowledged, {} completions acknowledged; {} lost, {} completed twice",
                tasks.acknowledged,
                tasks.completions,
                tasks.lost.len(),
                tasks.twice.len()
            );
            if tasks.acknowledged == 0 && plan.tasks > 0 {
                complaints.push("no task was taken, so none could be lost".to_owned());
            }
            complaints.extend(tasks.lost);
            complaints.extend(tasks.twice);
            complaints.extend(tasks.untold);
        }
        Err(why) => complaints.push(why),
    }
    match verify::one_state(town).await {
        Ok((index, digest)) => println!("states: all nodes hold {digest} at {index}"),
        Err(why) => complaints.push(why),
    }
    complaints
}
