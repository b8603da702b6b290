//! A session's counter under kills of servers and workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{join, join_all};
use quorate_client::{Client, EventJson as _, Job, JobError, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::{ShardLayout, TaskState};
use tokio::runtime::Runtime;

use crate::harness::{TIMEOUT, TestCluster, advances, scale};

const SENDERS: u32 = 50;

/// The messages of each sender.
fn messages() -> u32 {
    u32::try_from(scale("QUORATE_SESSION_MESSAGES", 8)).expect("a small number")
}

/// A sender, and the number of its message.
type Message = (u32, u32);

async fn count(job: Job, (sender, nth): Message) -> Result<(), JobError> {
    let count = job.state().get::<u32>("count").await?.unwrap_or(0) + 1;
    job.emit(&(count, sender, nth))?;
    job.state().set("count", &count)
}

async fn relay(job: Job, message: Message) -> Result<(), JobError> {
    job.send("add", "counter", "total", &message).await
}

/// A worker on a runtime of its own, so that dropping it is as sudden as a kill.
struct Mortal(Option<Runtime>);

impl Mortal {
    fn start(client: Client, turns: Arc<AtomicU64>) -> Self {
        let counted = move |job, message| {
            turns.fetch_add(1, Ordering::Relaxed);
            count(job, message)
        };
        // Registering the name again requeues the tasks of the previous worker at once.
        let worker = Worker::new(client).name("worker").concurrency(8);
        let worker = worker.session("counter", counted).session("relay", relay);

        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        runtime.spawn(worker.run_until(std::future::pending()));
        Self(Some(runtime))
    }
}

impl Drop for Mortal {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Sends directly, or for an odd sender through a session of its own.
async fn send_all(client: &Client, sender: u32) {
    let session = match sender % 2 {
        0 => client.session("counter", "total"),
        _ => client.session("relay", &sender.to_string()),
    };
    for nth in 0..messages() {
        let turn = session.send(&(sender, nth)).await.expect("accepted").id;
        // Hundreds of turns may be ahead, so only `follow` has a timeout, for a line that stalls.
        assert_eq!(client.wait(turn).await.expect("the turn").state, TaskState::Completed);
    }
}

/// Follows the counter's events until each message has had a turn.
async fn follow(client: &Client) -> Vec<(u32, u32, u32)> {
    let mut events = client.session("counter", "total").events(0, true).await.expect("a stream");
    let mut shown: Vec<TaskEvent> = Vec::new();
    let mut ended = 0;
    while ended < SENDERS * messages() {
        let event = tokio::time::timeout(TIMEOUT, events.next()).await.expect("the line moves");
        let event = event.expect("an open stream").expect("an event");
        ended += u32::from(event.kind == TaskEventKind::End);
        shown.retain(|earlier| !event.drops(earlier.offset));
        shown.extend((event.kind == TaskEventKind::Data).then_some(event));
    }
    shown.iter().map(|event| event.json().expect("JSON")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn fifty_senders_count_each_message_once_under_kills() {
    let layout = ShardLayout::new(2).expect("a layout");
    let shard_of = |name: &str| layout.group_of_session("default", name);
    let relays = (1..SENDERS).step_by(2).map(|sender| shard_of(&sender.to_string()));
    assert!(relays.filter(|shard| *shard != shard_of("total")).count() >= 5, "sends cross shards");

    let mut cluster = TestCluster::sharded(3, 2).await;
    let client = cluster.connect();
    // With two URLs, the worker starts at the node that is killed first.
    cluster.targets.truncate(2);
    let turns = Arc::new(AtomicU64::new(0));

    let kills = async {
        let mut worker = Mortal::start(cluster.connect(), Arc::clone(&turns));
        for node in 0..3 {
            advances("turns run", &turns, 15).await;
            cluster.kill_node(node).expect("killed");
            advances("turns run without the node", &turns, 15).await;
            drop(worker);

            // No worker runs meanwhile, so turns are left for the later kills.
            cluster.start_node(node).expect("started");
            cluster.wait_ready(node, TIMEOUT).await.expect("ready");
            worker = Mortal::start(cluster.connect(), Arc::clone(&turns));
        }
        worker
    };
    let senders = join_all((0..SENDERS).map(|sender| send_all(&client, sender)));
    let (_worker, (_sent, counted)) = join(kills, join(senders, follow(&client))).await;

    let total = client.session("counter", "total");
    assert_eq!(total.state::<u32>("count").await.expect("the state"), Some(SENDERS * messages()));
    assert_eq!(total.info(Linearizable).await.expect("the session").open_turns, 0);
    assert!(counted.iter().map(|(count, ..)| *count).eq(1..=SENDERS * messages()), "{counted:?}");
    for sender in 0..SENDERS {
        let own = counted.iter().filter(|(_count, from, _nth)| *from == sender);
        assert!(own.map(|(.., nth)| *nth).eq(0..messages()), "sender {sender}: {counted:?}");
    }
}
