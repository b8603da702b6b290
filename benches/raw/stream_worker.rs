//! A minimal external worker on the native stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{bail, ensure};
use bytes::Buf as _;
use quorate_types::Token;
use quorate_types::http::{Registered, TaskReport};
use quorate_types::stream_protocol::{PATH, PROTOCOL, put_frame, read_frame, take_frame};
use quorate_types::worker::Work;
use quorate_types::worker_stream::{
    Credits, Finish, NodeFrame, PARAMETER, WorkRequest, WorkerFrame,
};

use crate::socket::{Socket, first_line};

const CREDITS_WAIT_MS: u64 = 2_000;
const TIMEOUT_MS: u64 = 10_000;

pub(crate) struct StreamWorker {
    socket: Socket,
    agent: Registered,
    slots: u32,
    last_id: u64,
    /// The number of the credits that stand.
    credits: u64,
    /// The deliveries that have not been taken. The slots bound them.
    unread: VecDeque<Work>,
    held: BTreeSet<Token>,
    /// The leases whose results have no answer yet, by the number of their frame.
    finishing: BTreeMap<u64, Token>,
}

impl StreamWorker {
    pub(crate) async fn open(
        url: &str,
        token: &str,
        agent: Registered,
        slots: u32,
    ) -> anyhow::Result<Self> {
        let address = url.trim_start_matches("http://");
        let mut socket = Socket::connect(address).await?;
        let request = format!(
            "GET {PATH}?{PARAMETER}=true HTTP/1.1\r\nHost: {address}\r\n\
             Authorization: Bearer {token}\r\nConnection: upgrade\r\nUpgrade: {PROTOCOL}\r\n\r\n"
        );
        socket.put(&[request.as_bytes()]);

        let status = take_line(&mut socket).await?;
        ensure!(status.contains(" 101 "), "the upgrade was refused: {status}");
        while !take_line(&mut socket).await?.is_empty() {}

        let mut worker = Self {
            socket,
            agent,
            slots,
            last_id: 0,
            credits: 0,
            unread: VecDeque::new(),
            held: BTreeSet::new(),
            finishing: BTreeMap::new(),
        };
        worker.give_credits()?;
        Ok(worker)
    }

    /// The request leaves once all work that has arrived is taken.
    pub(crate) fn send(&mut self, request: WorkRequest) -> anyhow::Result<()> {
        self.last_id += 1;
        let frame = WorkerFrame { id: self.last_id, timeout_ms: TIMEOUT_MS, request };
        Ok(put_frame(&mut self.socket.output, &frame)?)
    }

    /// Cancelling this loses no work.
    pub(crate) async fn next_work(&mut self) -> anyhow::Result<Work> {
        loop {
            match self.unread.pop_front() {
                Some(work) => return Ok(work),
                None => self.receive().await?,
            }
        }
    }

    /// Sends results, and waits until all are accepted.
    pub(crate) async fn finish(&mut self, reports: Vec<TaskReport>) -> anyhow::Result<()> {
        for report in reports {
            self.finishing.insert(self.last_id + 1, report.token);
            let finish = Finish { agent: self.agent, report, effects: None, refills: true };
            self.send(WorkRequest::Finish(Box::new(finish)))?;
        }

        while !self.finishing.is_empty() {
            self.receive().await?;
        }
        Ok(())
    }

    /// Handles one frame, or waits for more bytes.
    async fn receive(&mut self) -> anyhow::Result<()> {
        let Some(frame) = take_frame(&mut self.socket.input)? else {
            return Ok(self.socket.exchange().await?);
        };
        if frame.is_empty() {
            return Ok(());
        }

        match read_frame(&frame)? {
            NodeFrame::Work(mut work) => {
                // A lease that crosses the credits arrives twice.
                work.leases.retain(|grant| self.held.insert(grant.lease.token));
                self.unread.push_back(work);
            }
            NodeFrame::Answer(id, Ok(_done)) if id == self.credits => self.give_credits()?,
            NodeFrame::Answer(id, Ok(_done)) => {
                self.finishing.remove(&id).map(|token| self.held.remove(&token));
            }
            NodeFrame::Status(_) => {}
            other @ (NodeFrame::Answer(..) | NodeFrame::Part { .. } | NodeFrame::Closed(_)) => {
                bail!("unexpected frame: {other:?}")
            }
        }
        Ok(())
    }

    fn give_credits(&mut self) -> anyhow::Result<()> {
        let credits = Credits {
            agent: self.agent,
            max: self.slots,
            max_leases: None,
            max_calls: None,
            is_standing: true,
            wait_ms: CREDITS_WAIT_MS,
            holding: self.held.iter().copied().collect(),
            running: Vec::new(),
        };

        self.send(WorkRequest::Credits(Box::new(credits)))?;
        self.credits = self.last_id;
        Ok(())
    }
}

async fn take_line(socket: &mut Socket) -> anyhow::Result<String> {
    loop {
        if let Some(line) = first_line(&socket.input) {
            let line = str::from_utf8(line)?.to_owned();
            socket.input.advance(line.len() + 2);
            return Ok(line);
        }
        socket.exchange().await?;
    }
}
