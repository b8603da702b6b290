//! A workload of sessions that uses only what feature level 26 has.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_client::{Client, ClientError, EventJson as _};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::TaskEventKind;
use quorate_types::{TaskId, TaskState};

use crate::harness::{TIMEOUT, finished};

const CAPABILITY: &str = "chat";
const HISTORY: &str = "history";
const SIGNAL: &str = "approval";
/// The message whose turn waits for the signal.
const REFUND: &str = "refund";
/// The messages that are sent before the signal, and the one after it.
const MESSAGES: [&str; 3] = ["hello", REFUND, "thanks"];
const LAST_MESSAGE: &str = "bye";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A session with a completed turn, a suspended one, and a message that waits behind it.
pub(super) struct Conversation {
    name: String,
    suspended: TaskId,
}

impl Conversation {
    /// Fails if a message is not acknowledged. It needs a `ReleasedWorker`.
    pub(super) async fn begin(client: &Client, name: String) -> Result<Self, ClientError> {
        let session = client.session(CAPABILITY, &name);
        let mut turns = Vec::new();
        for message in MESSAGES {
            turns.push(session.send(message).await?.id);
        }

        let conversation = Self { name, suspended: turns[1] };
        let deadline = Instant::now() + TIMEOUT;
        while !conversation.awaits_signal(client).await {
            assert!(Instant::now() < deadline, "{} must suspend", conversation.suspended);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(conversation)
    }

    async fn awaits_signal(&self, client: &Client) -> bool {
        let turn = client.task_with_workflow(self.suspended, Linearizable).await;
        turn.is_ok_and(|turn| turn.waiting.is_some_and(|waiting| waiting.on == [SIGNAL]))
    }

    /// Lets the session go on, and checks its state and its events. It needs a `ReleasedWorker`.
    pub(super) async fn verify(&self, client: &Client) {
        let name = &self.name;
        let session = client.session(CAPABILITY, name);
        client.signal(self.suspended, SIGNAL, Bytes::new()).await.expect("the signal is stored");
        let last = session.send(LAST_MESSAGE).await.expect("the message is stored").id;
        let last = finished(client, last).await;
        assert_eq!(last.state, TaskState::Completed, "{name}: {:?}", last.error);

        let expected = [MESSAGES.as_slice(), &[LAST_MESSAGE]].concat();
        let history: Option<Vec<String>> = session.state(HISTORY).await.expect("the state");
        assert_eq!(history.unwrap_or_default(), expected, "the history of {name}");

        let mut emitted: Vec<String> = Vec::new();
        let mut events = session.events(0, false).await.expect("the events");
        while let Some(event) = events.next().await.transpose().expect("an event") {
            if event.kind == TaskEventKind::Data {
                emitted.push(event.json().expect("a message"));
            }
        }
        assert_eq!(emitted, expected, "the events of {name}");
    }
}
