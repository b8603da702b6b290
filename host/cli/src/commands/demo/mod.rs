//! `quorate demo`: runs an indexing job on a local cluster and verifies the results.
//!
//! Node processes on loopback index files as durable tasks. Meanwhile calls run continuously, the
//! leader is killed and restarted, and the policy is swapped. Finally 1,000 queries are compared
//! with an independent scan, the index with a reference built in this process, and the large files
//! with their originals. Then the failure policy is swapped while an agent is failing.

mod callers;
mod chaos;
mod context;
mod corpus;
mod council;
mod failure_swap;
mod feed;
mod latency;
mod oracle;
mod record;
mod summary;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use code_index_format::Shard;
use quorate_client::{Client, ClientOptions};
use quorate_types::NodeId;
use quorate_types::service::Consistency;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use self::callers::Queries;
use self::chaos::ChaosReport;
use self::context::{Demo, ReadBack, STALL_TIMEOUT};
use self::corpus::Corpus;
use self::council::{BftReport, Council, ResultCounts};
use self::failure_swap::FailureSwap;
use self::summary::Summary;
use crate::args::run::{Chaos, DemoArgs};
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::local::{LocalAgent, LocalCluster, LocalClusterSpec};
use crate::output::{Output, notice};
use crate::signals::Signals;

const QUERIES: usize = 1_000;
const SHARDS: u32 = 8;
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one client request, long enough for a failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Agents of each kind per node, and the concurrency of each.
const AGENTS: u32 = 2;
const SLOTS: u32 = 8;

pub(crate) fn run(args: &DemoArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let summary = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        // Dropping the demo future kills the nodes and removes their directory.
        tokio::select! {
            summary = run_demo(args, launch, output) => summary,
            signal = signals.next() => Err(fatal(Exit::Failed, signal.describe(), "")),
        }
    })?;
    output.item(&summary, Summary::table)?;
    if cfg!(debug_assertions) {
        notice("note: this is a debug build; to measure speed, use `cargo run --release -- demo`");
    }
    if summary.is_clean() {
        return Ok(());
    }
    Err(fatal(Exit::Failed, "demo verification failed; see the summary above", ""))
}

async fn run_demo(args: &DemoArgs, launch: &Launch, output: Output) -> anyhow::Result<Summary> {
    let corpus = Corpus::read(args.corpus.as_deref(), args.seed)?;
    let megabytes = corpus.bytes() / 1_000_000;
    output.info(&format!("{} files, {megabytes} MB, {}", corpus.files.len(), corpus.origin))?;
    let byzantine = args.chaos.contains(&Chaos::Byzantine);
    let nodes = args.nodes + u8::from(byzantine);
    if byzantine && !quorate_bft::SIZES.contains(&usize::from(nodes)) {
        let message =
            format!("--chaos byzantine needs a council of 4, 7 or 10 nodes, but would run {nodes}");
        return Err(fatal(Exit::Usage, message, "quorate demo --chaos byzantine --nodes 3"));
    }
    let failing = failure_swap::failing_agent()?;
    let mut agents: Vec<_> = (1..=nodes).map(|node| agents(node, node > args.nodes)).collect();
    agents[0].push(agent("always-fails".to_owned(), &failing.path().to_string_lossy()));
    let expected = agents.iter().map(Vec::len).sum();
    let spec = LocalClusterSpec {
        nodes,
        shards: args.shards,
        dir: None,
        first_api_port: None,
        agents,
        signed: false,
    };
    let mut cluster = LocalCluster::create(&spec, launch.clone())?;
    cluster.share_compile_cache()?;
    if byzantine {
        cluster.set_byzantine(usize::from(nodes) - 1);
    }
    cluster.start()?;
    cluster.wait_all_ready(READY_TIMEOUT).await?;
    let mut options = ClientOptions::new(cluster.urls(), Some(cluster.token().to_owned()));
    options.timeout = REQUEST_TIMEOUT;
    let demo = Demo::new(Client::new(options)?, byzantine.into());
    wait_for_agents(&demo, expected).await?;
    output.info(&format!("{nodes} nodes are up, data in {}", cluster.dir().display()))?;

    let cluster = Arc::new(Mutex::new(cluster));
    let summary = run_workload(args, &demo, &cluster, &corpus).await;
    cluster.lock().await.stop(STOP_TIMEOUT);
    summary
}

/// A Byzantine node hosts only indexers: task results are cross-checked, but call replies are not.
fn agents(node: u8, byzantine: bool) -> Vec<LocalAgent> {
    let kinds: &[&str] =
        if byzantine { &["code-indexer"] } else { &["code-indexer", "code-searcher", "dev-echo"] };
    let of_kind = |kind| (1..=AGENTS).map(move |nth| agent(format!("{kind}-{node}-{nth}"), kind));
    kinds.iter().copied().flat_map(of_kind).collect()
}

fn agent(name: String, plugin: &str) -> LocalAgent {
    LocalAgent {
        name,
        plugin: plugin.to_owned(),
        slots: SLOTS,
        http: Vec::new(),
        tcp: Vec::new(),
        swarms: Vec::new(),
    }
}

async fn wait_for_agents(demo: &Demo, expected: usize) -> anyhow::Result<()> {
    let registered = async {
        loop {
            let agents = demo.client.agents(&[], Consistency::Linearizable).await?;
            if agents.len() >= expected {
                let mut record = demo.record();
                agents.iter().for_each(|agent| record.set_agent_node(agent.id, agent.spec.node));
                return anyhow::Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(READY_TIMEOUT, registered).await.context("agents did not register")?
}

async fn run_workload(
    args: &DemoArgs,
    demo: &Arc<Demo>,
    cluster: &Arc<Mutex<LocalCluster>>,
    corpus: &Corpus,
) -> anyhow::Result<Summary> {
    let started = Instant::now();
    let total = corpus.files.len();
    let display = tokio::spawn(view::show(Arc::clone(demo), total, args.headless));
    // Subscribe before submitting, so that no event is missed.
    let events = demo.client.events(None).await?;
    let listening = tokio::spawn(Arc::clone(demo).listen(events));
    demo.set_status(chaos::apply(demo, "round-robin").await?);
    // The last file is held back: its submission measures the failover time.
    let mut files = corpus.files.clone();
    let last = (u32::try_from(total - 1)?, files.pop().unwrap_or_default());
    let feeding = tokio::spawn(feed::feed(Arc::clone(demo), files));
    let council = if args.chaos.contains(&Chaos::Byzantine) {
        let cluster = cluster.lock().await;
        Some(Council::new(&cluster.urls(), cluster.token())?)
    } else {
        None
    };
    let kills = args.chaos.contains(&Chaos::Kill);
    let injecting = chaos::inject(Arc::clone(demo), Arc::clone(cluster), total, last, kills);
    let injecting = tokio::spawn(injecting);
    let warm = Arc::new(callers::warm(demo, &corpus.files, args.seed).await?);
    let stop = Arc::new(AtomicBool::new(false));
    let calling =
        tokio::spawn(callers::run_until_stopped(Arc::clone(demo), warm, Arc::clone(&stop)));
    let deciding = council.map(|council| {
        let (client, stopped) = (demo.client.clone(), Arc::clone(&stop));
        tokio::spawn(async move { council.run(client, &stopped).await })
    });

    let (faults, ()) = tokio::try_join!(join(injecting), join(feeding))?;
    wait_done(demo, &listening).await?;
    let indexing_time = started.elapsed();
    stop.store(true, Ordering::Relaxed);
    calling.await??;
    listening.abort();
    let report = match deciding {
        Some(deciding) => {
            let findings =
                ResultCounts::count(&demo.client, NodeId(u64::from(args.nodes) + 1)).await?;
            Some(BftReport { findings, ..join(deciding).await? })
        }
        None => None,
    };

    demo.set_status("comparing");
    let outcome = compare(args, demo, corpus).await?;
    let times = [indexing_time, started.elapsed()];
    let failure_swap = failure_swap::run(demo).await?;
    display.abort();
    let summary = summarise(args, demo, corpus, (faults, failure_swap), &outcome, times);
    // A task that needs more matching results is requeued too. Do not count those requeues.
    let verifications =
        report.map_or(0, |report| report.findings.signed.saturating_sub(summary.completed));
    let requeued = summary.requeued.saturating_sub(verifications);
    Ok(Summary { council: report, requeued, ..summary })
}

async fn join<T>(task: JoinHandle<anyhow::Result<T>>) -> anyhow::Result<T> {
    task.await?
}

/// Waits until every acknowledged task has ended, or progress stalls.
async fn wait_done(demo: &Demo, listening: &JoinHandle<anyhow::Result<()>>) -> anyhow::Result<()> {
    let mut completions = demo.completions();
    loop {
        let open = demo.record().open();
        if open.is_empty() {
            return Ok(());
        }
        anyhow::ensure!(!listening.is_finished(), "the event stream ended before the work did");
        completions.borrow_and_update();
        if tokio::time::timeout(STALL_TIMEOUT, completions.changed()).await.is_err() {
            demo.explain(&open).await;
            return Ok(());
        }
    }
}

struct Outcome {
    lost: u64,
    applied_twice: u64,
    index_differs: bool,
    read_back: ReadBack,
}

async fn compare(args: &DemoArgs, demo: &Arc<Demo>, corpus: &Corpus) -> anyhow::Result<Outcome> {
    let results = demo.record().results();
    let postings = demo.postings(results).await?;
    let (indexed, applied_twice) = record::indexed(&postings)?;
    let lost = demo.record().lost(&indexed);
    let (digests, shards) = demo.store_index(&postings, SHARDS).await?;
    let files = corpus.files.clone();
    let seed = args.seed;
    let (reference, words, expected) = tokio::task::spawn_blocking(move || {
        let reference = oracle::index(&files);
        let words = oracle::queries(&reference, QUERIES, seed);
        let expected = oracle::scan(&files, &words);
        expected.map(|expected| (reference, words, expected))
    })
    .await??;
    let built = unpack(&shards)?;
    let index_differs = oracle::digest(&built) != oracle::digest(&reference);
    let queries = Arc::new(Queries { shards: digests, words, expected });
    callers::run_all(Arc::clone(demo), queries).await?;
    let read_back = demo.read_back(&corpus.files).await;
    Ok(Outcome { lost, applied_twice, index_differs, read_back })
}

fn unpack(shards: &[Bytes]) -> anyhow::Result<oracle::Index> {
    let mut index = oracle::Index::new();
    for bytes in shards {
        let shard = Shard::open(bytes)?;
        for position in 0..shard.words() {
            let (word, hits) = shard.entry(position)?;
            let found = hits.iter().map(|hit| (hit.file, hit.count)).collect();
            index.insert(word.to_vec(), found);
        }
    }
    Ok(index)
}

fn summarise(
    args: &DemoArgs,
    demo: &Demo,
    corpus: &Corpus,
    (faults, failure_policy_swap): (ChaosReport, FailureSwap),
    outcome: &Outcome,
    [indexing_time, wall]: [Duration; 2],
) -> Summary {
    let record = demo.record();
    let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let read = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    let wrong = read(&demo.counters.wrong) + outcome.read_back.wrong;
    Summary {
        submitted: count(record.submitted()),
        completed: count(record.completed()),
        lost: outcome.lost,
        applied_twice: outcome.applied_twice,
        requeued: record.requeued,
        calls: read(&demo.counters.calls),
        failed_calls: read(&demo.counters.failed),
        queries_compared: read(&demo.counters.compared),
        large_files_read_back: outcome.read_back.files,
        mismatches: wrong + u64::from(outcome.index_differs) + record.stale_decisions,
        decisions_per_policy_version: record.decisions_by_name(),
        failover_time: record.failover.map(|elapsed| elapsed.as_secs_f64()),
        wall_time: wall.as_secs_f64(),
        tasks_per_second: f64::from(u32::try_from(record.completed()).unwrap_or(u32::MAX))
            / indexing_time.as_secs_f64(),
        stages: record.stages.shares(),
        leader_kills: faults.leader_kills,
        leases_at_kill: faults.leases_at_kill,
        calls_at_kill: faults.calls_at_kill,
        policy_swaps: faults.policy_swaps,
        calls_at_swap: faults.calls_at_swap,
        failure_policy_swap,
        files: count(corpus.files.len()),
        bytes: count(corpus.bytes()),
        nodes: u64::from(args.nodes),
        council: None,
        seed: args.seed,
    }
}
