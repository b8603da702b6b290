//! A worker's stream, on which a test sends any frame.

use bytes::BytesMut;
use quorate_types::http::Registered;
use quorate_types::problem::Problem;
use quorate_types::stream_protocol::{PATH, PROTOCOL, put_frame, read_frame, take_frame};
use quorate_types::worker::Work;
use quorate_types::worker_stream::{
    Credits, NodeFrame, PARAMETER, WorkAnswer, WorkRequest, WorkerFrame,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::harness::{TIMEOUT, http};

pub(super) type Answer = Result<WorkAnswer, Box<Problem>>;

pub(super) struct RawStream {
    socket: reqwest::Upgraded,
    unread: BytesMut,
    last_id: u64,
}

impl RawStream {
    pub(super) async fn open(url: &str, token: &str) -> Self {
        let request = http().get(format!("{url}{PATH}?{PARAMETER}=true")).bearer_auth(token);
        let request = request.header("connection", "upgrade").header("upgrade", PROTOCOL);
        let response = request.send().await.expect("a response");

        let socket = response.upgrade().await.expect("an upgrade");
        Self { socket, unread: BytesMut::new(), last_id: 0 }
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.expect("written");
    }

    /// Sends the requests in one write, and returns their numbers.
    pub(super) async fn send(
        &mut self,
        requests: impl IntoIterator<Item = WorkRequest>,
    ) -> Vec<u64> {
        let mut out = BytesMut::new();
        let first = self.last_id + 1;
        for request in requests {
            self.last_id += 1;
            let frame = WorkerFrame { id: self.last_id, timeout_ms: 30_000, request };
            put_frame(&mut out, &frame).expect("it fits");
        }

        self.write(&out).await;
        (first..=self.last_id).collect()
    }

    /// The next frame that is no heartbeat, or `None` at the stream's end.
    pub(super) async fn next(&mut self) -> Option<NodeFrame> {
        let next = async {
            loop {
                match take_frame(&mut self.unread).expect("a valid length") {
                    Some(frame) if frame.is_empty() => {}
                    Some(frame) => return Some(read_frame(&frame).expect("a valid frame")),
                    None if self.socket.read_buf(&mut self.unread).await.ok()? == 0 => return None,
                    None => {}
                }
            }
        };
        timeout(TIMEOUT, next).await.expect("a frame, or the end")
    }

    /// Sends the requests in one write, and returns their answers in the same order.
    pub(super) async fn ask(
        &mut self,
        requests: impl IntoIterator<Item = WorkRequest>,
    ) -> Vec<Answer> {
        let ids = self.send(requests).await;
        let mut answers = vec![None; ids.len()];

        while answers.contains(&None) {
            if let NodeFrame::Answer(id, answer) = self.next().await.expect("an open stream")
                && let Some(at) = ids.iter().position(|asked| *asked == id)
            {
                answers[at] = Some(answer);
            }
        }
        answers.into_iter().flatten().collect()
    }

    /// Gives credits until work arrives.
    pub(super) async fn take(&mut self, agent: Registered) -> Work {
        let mut given = self.send([credits(agent)]).await;
        loop {
            match self.next().await.expect("an open stream") {
                NodeFrame::Work(work) => return work,
                NodeFrame::Answer(id, answer) if given.contains(&id) => {
                    answer.expect("the credits are accepted");
                    given = self.send([credits(agent)]).await;
                }
                NodeFrame::Answer(..) | NodeFrame::Status(_) => {}
                other @ (NodeFrame::Part { .. } | NodeFrame::Closed(_)) => panic!("{other:?}"),
            }
        }
    }

    /// Reads to the stream's end, and returns the reason that the node has given.
    pub(super) async fn reason_of_end(&mut self) -> Box<Problem> {
        let mut last = None;
        while let Some(frame) = self.next().await {
            assert!(!matches!(frame, NodeFrame::Work(_)), "{frame:?}");
            last = Some(frame);
        }

        let Some(NodeFrame::Closed(problem)) = last else { panic!("the last frame is {last:?}") };
        problem
    }
}

pub(super) fn credits(agent: Registered) -> WorkRequest {
    WorkRequest::Credits(Box::new(Credits {
        agent,
        max: 1024,
        max_leases: None,
        max_calls: None,
        is_standing: true,
        wait_ms: 5_000,
        holding: Vec::new(),
        running: Vec::new(),
    }))
}
