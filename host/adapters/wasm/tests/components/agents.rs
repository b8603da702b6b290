//! Tests of agent execution: host interfaces, limits, cancellation and crashes.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use parking_lot::Mutex;
use quorate_types::progress::{AgentUpdate, Listener, Progress};
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, Payload, RequestError, TraceId};
use quorate_wasm::{
    AgentEnv, AgentFault, AgentHost, AgentHosts, AgentInstance, AgentLimits, Grants, Level,
    LogLimit, Work, WorkKind,
};

use crate::guests::corpus::LOOP;
use crate::guests::{self, agent};

const ECHO: &str = "(call $inline (local.get 9) (local.get 10))";

#[derive(Default)]
pub(crate) struct Node {
    blobs: Mutex<BTreeMap<Digest, Bytes>>,
    lines: Mutex<Vec<(Level, String)>>,
    now_ms: AtomicU64,
    slept_ms: AtomicU64,
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    /// Guest sleeps finish immediately. Only deadlines use real time.
    fn sleep(&self, ms: u64) -> ReplyFuture<()> {
        if ms < DEADLINE_MS {
            self.slept_ms.fetch_add(ms, Ordering::Relaxed);
            return Box::pin(YieldOnce(false));
        }
        Box::pin(tokio::time::sleep(std::time::Duration::from_millis(ms)))
    }

    fn log(&self, level: Level, text: &str) {
        self.lines.lock().push((level, text.to_owned()));
    }

    fn read_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let found = self.blobs.lock().get(&digest).cloned();
        Box::pin(async move {
            YieldOnce(false).await;
            found.ok_or_else(|| RequestError::NotFound(format!("blob {digest}")))
        })
    }

    fn write_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let digest = Digest::of(&content);
        self.blobs.lock().insert(digest, content);
        Box::pin(async move {
            YieldOnce(false).await;
            Ok(digest)
        })
    }
}

/// Pending once, so that the fiber is really suspended.
struct YieldOnce(bool);

impl Future for YieldOnce {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Longer than any well-behaved work in these tests, but short enough to wait for.
const DEADLINE_MS: u64 = 100;

fn start(limits: AgentLimits, component: &[u8]) -> (AgentInstance, Arc<Node>) {
    let host = AgentHost::new(limits, None).unwrap();
    let node = Arc::new(Node::default());
    let agent = host.admit(component, Grants::ALL).unwrap();
    let env: Arc<dyn AgentEnv> = Arc::clone(&node) as Arc<dyn AgentEnv>;
    (agent.start(env, 7), node)
}

pub(crate) fn work(input: impl Into<Bytes>) -> Work {
    Work {
        kind: WorkKind::Call,
        id: "w1".to_owned(),
        attempt: 1,
        lease: None,
        capability: "dig".to_owned(),
        content_type: "text/plain".to_owned(),
        input: Payload::Inline(input.into()),
        trace: TraceId(1),
        deadline_ms: 60_000,
        http: None,
    }
}

fn urgent(input: &'static str) -> Work {
    Work { deadline_ms: DEADLINE_MS, ..work(input) }
}

fn inline(bytes: impl Into<Bytes>) -> Result<Payload, AgentFault> {
    Ok(Payload::Inline(bytes.into()))
}

#[tokio::test]
async fn instance_is_reused_across_work() {
    let count = "(i32.store8 (i32.const 400) (i32.add (global.get $calls) (i32.const 48)))
        (call $inline (i32.const 400) (i32.const 1))";
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&[], count));
    assert_eq!(agent.handle(work("x")).await, inline("1"));
    assert_eq!(agent.handle(work("x")).await, inline("2"));
    assert_eq!(agent.instantiations(), 1);
}

#[tokio::test]
async fn reported_fault_keeps_instance() {
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&[], "(call $internal)"));
    let failed = agent.handle(work("x")).await.unwrap_err();
    assert_eq!(failed, AgentFault::Failed("digger".to_owned()));
    assert!(failed.is_retryable());
    assert_eq!(agent.handle(work("x")).await.unwrap_err(), failed);
    assert_eq!(agent.instantiations(), 1);
}

#[tokio::test]
async fn trap_restarts_instance() {
    let first_byte =
        "(if (i32.eq (i32.load8_u (local.get 9)) (i32.const 33)) (then (unreachable)))";
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&[], &format!("{first_byte}{ECHO}")));
    assert_eq!(agent.handle(work("fine")).await, inline("fine"));
    let trapped = agent.handle(work("!")).await.unwrap_err();
    assert!(
        matches!(&trapped, AgentFault::Trapped(why) if why.contains("unreachable")),
        "{trapped}"
    );
    assert_eq!(agent.handle(work("fine again")).await, inline("fine again"));
    assert_eq!(agent.instantiations(), 2);
}

#[tokio::test]
async fn infinite_loop_yields_and_times_out() {
    ends_at_its_deadline(&agent(&[], LOOP)).await;
}

#[tokio::test]
async fn infinite_host_calls_yield_and_time_out() {
    let asks = "(loop $more (drop (call $draw)) (br $more)) (unreachable)";
    ends_at_its_deadline(&agent(&["draw"], asks)).await;
}

async fn ends_at_its_deadline(component: &[u8]) {
    let (mut agent, _node) = start(AgentLimits::hot(), component);
    let turns = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&turns);
    let other = tokio::spawn(async move {
        loop {
            counted.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });
    assert_eq!(agent.handle(urgent("x")).await, Err(AgentFault::Deadline(DEADLINE_MS)));
    let turns_min = if crate::checks_timing() { 6 } else { 1 };
    assert!(turns.load(Ordering::Relaxed) >= turns_min, "the agent must yield the only thread");
    other.abort();
    assert_eq!(agent.handle(urgent("x")).await, Err(AgentFault::Deadline(DEADLINE_MS)));
    assert_eq!(agent.instantiations(), 2);
}

#[tokio::test]
async fn fuel_slices_are_deterministic() {
    async fn polls(agent: &mut AgentInstance, input: Bytes) -> u64 {
        let mut polls = 0;
        let mut handling = pin!(agent.handle(work(input)));
        std::future::poll_fn(|context| {
            polls += 1;
            handling.as_mut().poll(context).map(|answer| answer.expect("it answers"))
        })
        .await;
        polls
    }
    let spin = "(loop $more
            (local.set $spare (i32.add (local.get $spare) (i32.const 1)))
            (br_if $more (i32.lt_u (local.get $spare) (i32.const 3000000))))
        (call $inline (local.get 9) (local.get 10))";
    let component = agent(&[], spin);
    let mut seen = Vec::new();
    for _run in 0..2 {
        let (mut agent, _node) = start(AgentLimits::simulated(), &component);
        seen.push(polls(&mut agent, Bytes::from_static(b"x")).await);
    }
    assert!(seen[0] > 10, "it yielded {} times", seen[0]);
    assert_eq!(seen[0], seen[1]);
}

#[tokio::test]
async fn cancellation_drops_instance() {
    let sleepy = format!("(call $sleep (i64.const 50)) {ECHO}");
    let (mut agent, node) = start(AgentLimits::hot(), &agent(&["sleep"], &sleepy));
    {
        // On a slow machine the guest may yield before it reaches the sleep.
        let mut handling = pin!(agent.handle(work("x")));
        while node.slept_ms.load(Ordering::Relaxed) == 0 {
            assert_eq!(handling.as_mut().now_or_never(), None, "it sleeps");
        }
    }
    assert_eq!(agent.handle(work("y")).await, inline("y"));
    assert_eq!(agent.instantiations(), 2);
    assert_eq!(node.slept_ms.load(Ordering::Relaxed), 100);
}

#[tokio::test]
async fn blobs_are_read_and_written_through_the_node() {
    // Reads up to 1 MiB of the input blob, writes it twice, and returns the new digest.
    let copy = "(call $open (local.get 9) (local.get 10) (i32.const 304))
        (if (i32.load8_u (i32.const 304)) (then (return (call $internal))))
        (call $read (i32.load offset=8 (i32.const 304)) (i32.const 4194304) (i32.const 320))
        (call $close (i32.load offset=8 (i32.const 304)))
        (call $create (i32.const 344))
        (call $write (i32.load offset=8 (i32.const 344))
          (i32.load offset=8 (i32.const 320)) (i32.load offset=12 (i32.const 320)) (i32.const 360))
        (call $write (i32.load offset=8 (i32.const 344))
          (i32.load offset=8 (i32.const 320)) (i32.load offset=12 (i32.const 320)) (i32.const 360))
        (call $finish (i32.load offset=8 (i32.const 344)) (i32.const 384))
        (call $inline (i32.load offset=8 (i32.const 384)) (i32.load offset=12 (i32.const 384)))";
    let component = agent(&["open", "read", "close", "create", "write", "finish"], copy);
    let (mut agent, node) = start(AgentLimits::hot(), &component);
    let content = Bytes::from(vec![7; (1 << 20) + 5]);
    let digest = Digest::of(&content);
    node.blobs.lock().insert(digest, content.clone());

    let input = Payload::Blob { digest, size: 1_048_581 };
    let written = agent.handle(Work { input, ..work("") }).await;
    let twice = [&content[..1 << 20], &content[..1 << 20]].concat();
    assert_eq!(written, inline(Digest::of(&twice).to_string()));
    assert_eq!(node.blobs.lock()[&Digest::of(&twice)], twice);

    let input = Payload::Blob { digest: Digest::of(b"unknown"), size: 7 };
    let missing = agent.handle(Work { input, ..work("") }).await;
    assert_eq!(
        missing,
        Err(AgentFault::Failed("digger".to_owned())),
        "the fault reached the guest"
    );
    let bad = agent.handle(work("not a digest")).await;
    assert_eq!(bad, Err(AgentFault::Failed("digger".to_owned())));
    assert_eq!(agent.instantiations(), 1);
}

#[tokio::test]
async fn handles_are_bounded_and_forged_ones_trap() {
    let hoard = "(loop $more (call $create (i32.const 344)) (br $more)) (unreachable)";
    let (mut hoarder, _node) = start(AgentLimits::hot(), &agent(&["create"], hoard));
    let trapped = hoarder.handle(work("x")).await.unwrap_err();
    assert!(matches!(trapped, AgentFault::Trapped(_)), "{trapped}");

    let forge = "(call $read (i32.const 77) (i32.const 1) (i32.const 320)) (call $internal)";
    let (mut forger, _node) = start(AgentLimits::hot(), &agent(&["read"], forge));
    let trapped = forger.handle(work("x")).await.unwrap_err();
    assert!(matches!(&trapped, AgentFault::Trapped(why) if why.contains("handle")), "{trapped}");
}

#[tokio::test]
async fn blob_size_and_total_are_bounded() {
    // Writes 1 MiB chunks until a write fails, and returns the number of successful writes.
    let fill = "(drop (memory.grow (i32.const 20)))
        (call $create (i32.const 344))
        (loop $more
          (call $write (i32.load offset=8 (i32.const 344)) (i32.const 0) (i32.const 1048576)
            (i32.const 360))
          (if (i32.eqz (i32.load8_u (i32.const 360))) (then
            (local.set $spare (i32.add (local.get $spare) (i32.const 1)))
            (br $more))))
        (i32.store8 (i32.const 400) (local.get $spare))
        (call $inline (i32.const 400) (i32.const 1))";
    let component = agent(&["create", "write"], fill);
    let (mut one, _node) = start(AgentLimits::hot(), &component);
    assert_eq!(one.handle(work("x")).await, inline(vec![64]), "64 MiB is a blob's limit");
    assert_eq!(one.handle(work("x")).await, inline(vec![64]), "the first is still held");
    assert_eq!(one.handle(work("x")).await, inline(vec![0]), "128 MiB is the limit of all");
}

#[tokio::test]
async fn arguments_larger_than_the_limit_trap() {
    let shout = "(drop (memory.grow (i32.const 304)))
        (call $log (i32.const 1) (i32.const 4096) (i32.const 16777216)) (call $internal)";
    let (mut agent, node) = start(AgentLimits::hot(), &agent(&["log"], shout));
    let trapped = agent.handle(work("x")).await.unwrap_err();
    assert!(matches!(trapped, AgentFault::Trapped(_)), "{trapped}");
    assert!(node.lines.lock().is_empty());
}

#[tokio::test]
async fn log_lines_are_truncated_and_rate_limited() {
    let chatter = "(loop $more
            (call $log (i32.const 2) (i32.const 4096) (i32.const 9000))
            (local.set $spare (i32.add (local.get $spare) (i32.const 1)))
            (br_if $more (i32.lt_u (local.get $spare) (i32.const 150))))
        (call $inline (local.get 9) (i32.const 0))";
    let (mut agent, node) = start(AgentLimits::hot(), &agent(&["log"], chatter));
    agent.handle(work("x")).await.unwrap();
    let lines = std::mem::take(&mut *node.lines.lock());
    assert_eq!(lines.len(), 100);
    assert!(lines.iter().all(|(level, text)| *level == Level::Warn && text.len() == 8 << 10));
    node.now_ms.store(1_000, Ordering::Relaxed);
    agent.handle(work("x")).await.unwrap();
    let (level, text) = node.lines.lock()[0].clone();
    assert_eq!((level, text.as_str()), (Level::Warn, "50 log lines dropped: rate limit exceeded"));
}

#[tokio::test]
async fn instances_share_log_limit() {
    let chatter = "(call $log (i32.const 2) (i32.const 4096) (i32.const 9))
        (call $inline (local.get 9) (i32.const 0))";
    let host = AgentHost::new(AgentLimits::hot(), None).unwrap();
    let component = host.admit(&agent(&["log"], chatter), Grants::ALL).unwrap();
    let (node, log) = (Arc::new(Node::default()), LogLimit::default());
    for seed in 0..150 {
        let env: Arc<dyn AgentEnv> = Arc::clone(&node) as Arc<dyn AgentEnv>;
        let mut fresh = component.start(env, seed).with_log_limit(log.clone());
        fresh.handle(work("x")).await.unwrap();
    }
    assert_eq!(node.lines.lock().len(), 100, "of 150 instances, a line each");
}

#[tokio::test]
async fn rng_is_seeded_per_instance() {
    let draw = "(i64.store (i32.const 400) (call $draw))
        (if (i32.eq (i32.load8_u (local.get 9)) (i32.const 33)) (then (unreachable)))
        (call $inline (i32.const 400) (i32.const 8))";
    let component = agent(&["draw"], draw);
    let mut drawn = Vec::new();
    for _run in 0..2 {
        let (mut agent, _node) = start(AgentLimits::hot(), &component);
        let first = agent.handle(work("x")).await.unwrap();
        let second = agent.handle(work("x")).await.unwrap();
        agent.handle(work("!")).await.unwrap_err();
        let restarted = agent.handle(work("x")).await.unwrap();
        assert!(first != second && first != restarted, "a restart changes the seed");
        drawn.push([first, second, restarted]);
    }
    assert_eq!(drawn[0], drawn[1]);
}

#[tokio::test]
async fn large_result_is_returned_and_an_oversized_reply_is_rejected() {
    let big =
        "(drop (memory.grow (i32.const 20))) (call $inline (i32.const 0) (i32.const 1100000))";
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&[], big));

    let result = agent.handle(Work { kind: WorkKind::Task, ..work("x") }).await.unwrap();
    assert!(matches!(result, Payload::Inline(bytes) if bytes.len() == 1_100_000));

    let refused = agent.handle(work("x")).await.unwrap_err();
    assert!(refused.to_string().contains("1048576"), "{refused}");
    assert_eq!(agent.instantiations(), 1, "the instance survives");
}

#[tokio::test]
async fn memory_grows_to_the_limit_and_no_further() {
    let grow = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
        (i32.store (i32.const 400) (memory.size))
        (call $inline (i32.const 400) (i32.const 4))";
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&[], grow));
    let pages = 1024_u32.to_le_bytes().to_vec();
    assert_eq!(agent.handle(work("x")).await, inline(pages), "1,024 pages are 64 MiB");
}

#[tokio::test]
async fn agents_share_memory_budget() {
    let hosts = AgentHosts::new(96 << 20, None, None).unwrap();
    // Grows to 64 MiB, or traps.
    let grow = "(if (i32.eq (memory.grow (i32.sub (i32.const 1024) (memory.size))) (i32.const -1))
            (then (unreachable)))
        (call $inline (i32.const 400) (i32.const 0))";
    let component = hosts.admit(&agent(&[], grow), Grants::NONE).unwrap();
    let [mut first, mut second] =
        [1, 2].map(|seed| component.start(Arc::new(Node::default()), seed));
    assert!(component.may_keep_idle());
    assert_eq!(first.handle(work("x")).await, inline(""));
    assert!(!component.may_keep_idle(), "idle instances must release memory");
    let short = second.handle(work("x")).await.unwrap_err();
    assert_eq!(short, AgentFault::OutOfMemory);
    assert!(short.is_retryable() && !short.is_crash(), "the budget ran out");
    drop(first);
    assert_eq!(second.handle(work("x")).await, inline(""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_move_between_threads_and_share_a_host() {
    let host = AgentHost::new(AgentLimits::hot(), None).unwrap();
    let echo = format!("(call $sleep (i64.const 1)) {ECHO}");
    let component = host.admit(&agent(&["sleep"], &echo), Grants::ALL).unwrap();
    let running: Vec<_> = (0..20)
        .map(|number: u64| {
            let mut agent = component.start(Arc::new(Node::default()), number);
            tokio::spawn(async move {
                for turn in 0..20 {
                    let text = format!("{number} {turn}");
                    assert_eq!(agent.handle(work(text.clone())).await, inline(text));
                    tokio::task::yield_now().await;
                }
                agent.instantiations()
            })
        })
        .collect();
    for agent in running {
        assert_eq!(agent.await.unwrap(), 1);
    }
}

#[tokio::test]
async fn full_pool_rejects_only_new_instances() {
    let mut limits = AgentLimits::hot();
    limits.shape.instances_max = 1;
    let host = AgentHost::new(limits, None).unwrap();
    let component = host.admit(&agent(&[], ECHO), Grants::NONE).unwrap();
    let mut first = component.start(Arc::new(Node::default()), 1);
    let mut second = component.start(Arc::new(Node::default()), 2);
    assert_eq!(first.handle(work("a")).await, inline("a"));
    let refused = second.handle(work("b")).await.unwrap_err();
    assert_eq!(refused, AgentFault::Full);
    assert!(refused.is_retryable() && !refused.is_crash(), "a full pool is no crash");
    assert_eq!(first.handle(work("c")).await, inline("c"));
    drop(first);
    assert_eq!(second.handle(work("d")).await, inline("d"));
}

#[tokio::test]
async fn agent_built_against_older_wit_runs() {
    let component = guests::first_agent(&["log", "draw"], ECHO);
    let (mut agent, _node) = start(AgentLimits::hot(), &component);
    assert_eq!(agent.handle(work("as ever")).await, inline("as ever"));
}

#[tokio::test]
async fn listener_gets_call_parts_and_task_progress() {
    // Streams its input, reports progress, and returns the status of the streaming write.
    let speak = "(call $say (local.get 9) (local.get 10) (i32.const 304))
        (call $progress (i32.const 700000) (i32.const 64) (i32.const 6))
        (i32.store8 (i32.const 400) (i32.add (i32.load8_u (i32.const 304)) (i32.const 48)))
        (call $inline (i32.const 400) (i32.const 1))";
    let component = agent(&["say", "progress"], speak);
    let (mut agent, _node) = start(AgentLimits::hot(), &component);
    let updates = Arc::new(Mutex::new(Vec::new()));
    let listener = || -> Option<Listener> {
        let updates = Arc::clone(&updates);
        Some(Arc::new(move |update| {
            updates.lock().push(update);
            Ok(())
        }))
    };
    assert_eq!(agent.handle_with_listener(work("part"), listener()).await, inline("0"));
    let task = Work { kind: WorkKind::Task, ..work("part") };
    assert_eq!(
        agent.handle_with_listener(task, listener()).await,
        inline("1"),
        "a task has no parts"
    );
    let progress = Progress { done_ppm: 700_000, note: "digger".to_owned() };
    let updates = std::mem::take(&mut *updates.lock());
    assert_eq!(updates, [AgentUpdate::Chunk("part".into()), AgentUpdate::Progress(progress)]);
    assert_eq!(agent.handle(work("part")).await, inline("1"), "nobody listens");
}

#[tokio::test]
async fn missing_service_is_a_fault_not_a_trap() {
    let body = "(call $get (local.get 9) (local.get 10) (i32.const 304))
        (i32.store8 (i32.const 400) (i32.add (i32.load8_u (i32.const 304)) (i32.const 48)))
        (call $inline (i32.const 400) (i32.const 1))";
    let (mut agent, _node) = start(AgentLimits::hot(), &agent(&["get"], body));
    assert_eq!(agent.handle(work("key")).await, inline("1"));
    assert_eq!(agent.instantiations(), 1);
}
