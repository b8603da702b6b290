//! Sends work to a worker for as long as its credits stand.
//!
//! The node holds a poll open for the worker, and opens the next as soon as one brings work. The
//! shard leaders keep the worker's offer from one to the next.

use std::convert::identity;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::poll_fn;
use parking_lot::Mutex;
use quorate_types::http::Registered;
use quorate_types::time::micros;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, Work, WorkPoll};
use quorate_types::worker_stream::{CREDITS_WAIT_MS_MAX, Credits, NodeFrame, WorkAnswer};
use quorate_types::{RequestError, TaskId, Token};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{WorkerStream, problem};
use crate::routes::agents::poll::take_work;
use crate::routes::stream::bounded;
use crate::server::outbox::Urgency;

/// Credits end this long after their first delivery at the latest, so a worker that hangs soon gets
/// no more.
const WINDOW: Duration = Duration::from_millis(500);
/// Broadcasts without replies take no slot. Credits end once they have carried this many, so that a
/// slow worker can leave the rest in its bounded mailbox.
const MESSAGES_MAX: usize = 1024;

/// The number of a stream's latest credits, and whether those take tasks without a limit.
#[derive(Default)]
pub(super) struct Latest(Mutex<(u64, bool)>);

impl Latest {
    pub(super) fn replace(&self, credits: &Credits) -> u64 {
        let takes_tasks = credits.is_standing && credits.max_leases.is_none();
        let mut latest = self.0.lock();
        *latest = (latest.0 + 1, takes_tasks);
        latest.0
    }

    fn is(&self, number: u64) -> bool {
        self.0.lock().0 == number
    }

    pub(super) fn takes_tasks(&self) -> bool {
        self.0.lock().1
    }
}

/// Serves all of a stream's credits in one task, which sends their deliveries in the node's order.
/// Tasks of their own would overtake each other, and so reorder broadcasts.
#[derive(Default)]
pub(super) struct Deliverer(OnceLock<UnboundedSender<BoxFuture<'static, ()>>>);

impl Deliverer {
    /// The stream's table of credits bounds the queue.
    pub(super) fn add(&self, tasks: &mut JoinSet<()>, credits: BoxFuture<'static, ()>) {
        let queue = self.0.get_or_init(|| {
            let (queue, mut added) = unbounded_channel();
            let added = poll_fn(move |context| added.poll_recv(context));
            tasks.spawn(added.for_each_concurrent(None, identity));
            queue
        });

        // The task ends only with the stream.
        queue.send(credits).ok();
    }
}

pub(super) async fn serve(
    stream: Arc<WorkerStream>,
    (id, timeout_ms): (u64, u64),
    number: u64,
    credits: Credits,
    _permit: OwnedSemaphorePermit,
) {
    stream.send_status().await;
    let ended = deliver(&stream, number, credits, bounded(timeout_ms)).await;

    stream.send_status().await;
    stream.answer(id, ended.map(|()| WorkAnswer::Done).map_err(problem), Urgency::Now).await;
}

async fn deliver(
    stream: &WorkerStream,
    number: u64,
    credits: Credits,
    deadline_ms: u64,
) -> Result<(), RequestError> {
    check(&credits)?;
    let Credits { agent, max, max_leases, max_calls, is_standing, wait_ms, holding, running } =
        credits;
    stream.check_agent(agent.id, deadline_ms).await?;

    let mut until = Instant::now() + Duration::from_millis(wait_ms);
    let mut messages = 0;
    let mut poll = WorkPoll {
        holding: Some(holding),
        running,
        max_leases,
        max_calls,
        is_standing: true,
        ..WorkPoll::new(agent.id, agent.incarnation, max, wait_ms)
    };

    loop {
        let work =
            take_work(&stream.peer.api, &stream.peer.access, poll.clone(), deadline_ms).await?;
        if work == Work::default() {
            // The poll of a node that is closing ends at once, and must not be repeated at once.
            let is_closing = stream.peer.api.is_closing();
            return if is_closing {
                Err(RequestError::Unavailable("this node is stopping".to_owned()))
            } else {
                Ok(())
            };
        }

        // Only the worker knows which leases have arrived.
        poll.holding = None;
        poll.running.retain(|call| !work.cancelled.contains(call));
        messages += work.broadcasts.len() + work.calls.iter().filter(|call| !call.reply).count();
        // The poll has checked the token when it took this work, which cannot be taken back now.
        stream.send(&NodeFrame::Work(work), Urgency::Now).await;

        let now = Instant::now();
        until = until.min(now + WINDOW);
        poll.wait_ms = micros(until - now) / 1000;
        if !is_standing
            || stream.is_post
            || poll.wait_ms == 0
            || messages >= MESSAGES_MAX
            || !stream.credits.is(number)
        {
            return Ok(());
        }
    }
}

fn check(credits: &Credits) -> Result<(), RequestError> {
    let defect = if credits.max == 0 {
        "`max` is 0".to_owned()
    } else if credits.wait_ms > CREDITS_WAIT_MS_MAX {
        format!("`wait_ms` exceeds {CREDITS_WAIT_MS_MAX}")
    } else if credits.running.len() > EXCHANGE_ITEMS_MAX {
        format!("`running` has more than {EXCHANGE_ITEMS_MAX} items")
    } else {
        return Ok(());
    };
    Err(RequestError::Invalid(format!("invalid credits: {defect}")))
}

/// Offers the slots of results that are on their way to the log, so that one commit ends the old leases
/// and grants the new ones.
pub(super) async fn refill(
    stream: Arc<WorkerStream>,
    agent: Registered,
    reported: Vec<(TaskId, Token)>,
    deadline_ms: u64,
) {
    let max = u32::try_from(reported.len()).unwrap_or(u32::MAX);
    let poll = WorkPoll {
        reported,
        max_calls: Some(0),
        ..WorkPoll::new(agent.id, agent.incarnation, max, 0)
    };

    // The standing credits get any error too.
    if let Ok(work) = take_work(&stream.peer.api, &stream.peer.access, poll, deadline_ms).await
        && work != Work::default()
    {
        stream.send(&NodeFrame::Work(work), Urgency::Now).await;
    }
}
