//! What a link remembers, in one task: no lock is taken for a request.
//!
//! The task sends and reads in turns and never waits for the one without the other,
//! so that two ends which both have much to say do not wait for each other. A node
//! speaks now and then even if it has nothing to say; one that is silent for some two
//! seconds is left as one whose connection broke. One that has no quorum for a request,
//! nor for a question that is asked to see, is left when another one has.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use quorate_types::Refusal;
use quorate_types::kv::{Changes, ClientId, KvWatch, Nonce, Numbers};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::link::{Asked, BEAT_EVERY, LinkError, Said, put_frame, read_frame, take_frame};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use super::dial::{ROUND_PAUSE, Socket};
use crate::client::Client;

/// Requests taken at once.
const TAKEN_MAX: usize = 512;
/// Unsent bytes at which no more requests are taken.
const UNSENT_MAX: usize = 1 << 20;
/// Read at once, bytes.
const READ_BYTES: usize = 256 << 10;
/// One search for a node, after which those who gave up are forgotten.
const DIAL_WITHIN: Duration = Duration::from_secs(5);
/// Beats of a node that may be missing one after the other. They are counted and not timed, so that
/// a pause of this process is not taken for the node's.
const MISSING_MAX: u32 = 4;

/// What the holders of a link want of its task.
#[derive(Debug)]
pub(super) enum Command {
    Ask {
        id: u64,
        asked: Asked,
        answer: oneshot::Sender<Result<Said, Refusal>>,
    },
    /// Nobody waits for it any more.
    Forget(u64),
    Tell(Asked),
    Watch {
        id: u64,
        watch: KvWatch,
        changes: mpsc::Sender<Result<Changes, Refusal>>,
    },
    Unwatch(u64),
}

struct Pending {
    asked: Asked,
    answer: oneshot::Sender<Result<Said, Refusal>>,
    /// That of acts, for the log.
    nonce: Option<Nonce>,
    /// When it was sent, over this connection.
    since: Instant,
}

struct Watching {
    watch: KvWatch,
    changes: mpsc::Sender<Result<Changes, Refusal>>,
}

pub(super) struct Session {
    client: Client,
    commands: mpsc::Receiver<Command>,
    pending: BTreeMap<u64, Pending>,
    /// Acts are numbered here, in the order in which they are sent: whoever asks took its id earlier,
    /// and may be overtaken by one with a later id, whose `below` would then cut it off.
    numbers: Numbers,
    watches: BTreeMap<u64, Watching>,
    /// Tells of the end of each connection.
    broke: watch::Sender<()>,
    out: BytesMut,
    read: BytesMut,
    /// The node of this connection, and when it last answered what it was asked.
    node: usize,
    served: Instant,
    /// Looks for a node that has a quorum.
    search: Option<JoinHandle<Option<usize>>>,
}

/// Why a connection is left.
enum Left {
    /// No holder is left.
    Done,
    Broken(io::Error),
    /// This node serves, and the one that is left does not.
    For(usize),
}

impl Session {
    pub(super) fn new(
        client: Client,
        commands: mpsc::Receiver<Command>,
        broke: watch::Sender<()>,
    ) -> Self {
        Self {
            numbers: Numbers::new(stranger(&client)),
            client,
            commands,
            pending: BTreeMap::new(),
            watches: BTreeMap::new(),
            broke,
            out: BytesMut::with_capacity(READ_BYTES),
            read: BytesMut::with_capacity(READ_BYTES),
            node: 0,
            served: Instant::now(),
            search: None,
        }
    }

    /// Serves its holders over one connection after the other.
    pub(super) async fn run(mut self, first: Socket) {
        let mut socket = first;
        loop {
            self.read = std::mem::take(&mut socket.early);
            (self.node, self.served, self.search) = (socket.node, Instant::now(), None);
            match self.serve(&socket).await {
                Left::Done => return,
                Left::Broken(_error) => self.client.prefer(self.client.preferred() + 1),
                Left::For(node) => self.client.prefer(node),
            }
            drop(socket);
            self.broke.send_replace(());
            let Some(next) = self.dial_again().await else { return };
            socket = next;
            self.ask_again();
        }
    }

    /// Another connection; none when no holder is left meanwhile.
    async fn dial_again(&mut self) -> Option<Socket> {
        // What was told since, and nothing remembers.
        let mut told = BytesMut::new();
        loop {
            if let Ok((socket, _url)) = self.client.dial_any(DIAL_WITHIN).await {
                self.out = told;
                return Some(socket);
            }
            while let Ok(command) = self.commands.try_recv() {
                match command {
                    Command::Tell(asked) => tell(&mut told, &asked),
                    remembered @ (Command::Ask { .. }
                    | Command::Forget(_)
                    | Command::Watch { .. }
                    | Command::Unwatch(_)) => self.take(remembered),
                }
            }
            self.out.clear();
            let given_up = self.pending.extract_if(.., |_id, pending| pending.answer.is_closed());
            for nonce in given_up.filter_map(|(_id, pending)| pending.nonce) {
                self.numbers.done(&nonce);
            }
            if self.commands.is_closed() && self.commands.is_empty() {
                return None;
            }
            // Those that refuse do so at once.
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// All that is not answered, to be sent once more.
    fn ask_again(&mut self) {
        for pending in self.pending.values_mut() {
            pending.since = Instant::now();
            tell(&mut self.out, &pending.asked);
        }
        for (id, watching) in &self.watches {
            let asked = Asked::Watch { id: *id, watch: watching.watch.clone() };
            tell(&mut self.out, &asked);
        }
    }

    async fn serve(&mut self, socket: &Socket) -> Left {
        let stream = &socket.stream;
        let mut taken = Vec::with_capacity(TAKEN_MAX);
        let mut beats = tokio::time::interval(BEAT_EVERY);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut missing = 0;
        loop {
            if let Err(error) = self.hear() {
                return Left::Broken(error);
            }
            let (unsent, room) = (!self.out.is_empty(), self.out.len() < UNSENT_MAX);
            tokio::select! {
                count = self.commands.recv_many(&mut taken, TAKEN_MAX), if room => {
                    if count == 0 {
                        return Left::Done;
                    }
                    for command in taken.drain(..) {
                        self.take(command);
                    }
                    // What can go goes at once.
                    match stream.try_write(&self.out) {
                        Ok(sent) => self.out.advance(sent),
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(error) => return Left::Broken(error),
                    }
                }
                ready = stream.readable() => {
                    self.read.reserve(READ_BYTES);
                    match ready.and_then(|()| stream.try_read_buf(&mut self.read)) {
                        Ok(0) => return Left::Broken(io::ErrorKind::UnexpectedEof.into()),
                        Ok(_more) => missing = 0,
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(error) => return Left::Broken(error),
                    }
                }
                found = found(&mut self.search) => {
                    self.search = None;
                    if let Some(node) = found {
                        return Left::For(node);
                    }
                }
                _due = beats.tick() => {
                    missing += 1;
                    if missing > MISSING_MAX {
                        return Left::Broken(io::ErrorKind::TimedOut.into());
                    }
                }
                ready = stream.writable(), if unsent => {
                    match ready.and_then(|()| stream.try_write(&self.out)) {
                        Ok(sent) => self.out.advance(sent),
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(error) => return Left::Broken(error),
                    }
                }
            }
        }
    }

    fn take(&mut self, command: Command) {
        match command {
            Command::Ask { id, mut asked, answer } => {
                if answer.is_closed() {
                    return;
                }
                let mut nonce = None;
                if let Asked::Kv { request, .. } = &mut asked {
                    nonce = Some(self.numbers.next(|| stranger(&self.client)));
                    request.nonce = nonce;
                }
                let put = put(&mut self.out, &asked);
                let since = Instant::now();
                self.pending.insert(id, Pending { asked, answer, nonce, since });
                if let Err(refusal) = put {
                    self.answer(id, Err(refusal));
                }
            }
            Command::Forget(id) => {
                self.forget(id);
            }
            Command::Tell(asked) => tell(&mut self.out, &asked),
            Command::Watch { id, watch, changes } => {
                match put(&mut self.out, &Asked::Watch { id, watch: watch.clone() }) {
                    Ok(()) => drop(self.watches.insert(id, Watching { watch, changes })),
                    Err(refusal) => drop(changes.try_send(Err(refusal))),
                }
            }
            Command::Unwatch(id) => {
                if self.watches.remove(&id).is_some() {
                    tell(&mut self.out, &Asked::Unwatch { id });
                }
            }
        }
    }

    fn forget(&mut self, id: u64) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        if let Some(nonce) = &pending.nonce {
            self.numbers.done(nonce);
        }
        Some(pending)
    }

    fn answer(&mut self, id: u64, answer: Result<Said, Refusal>) {
        if let Some(pending) = self.forget(id) {
            // The asker may have given up in this very moment.
            drop(pending.answer.send(answer));
        }
    }

    /// Hands out every answer that is there.
    fn hear(&mut self) -> io::Result<()> {
        while let Some(frame) = take_frame(&mut self.read).map_err(io::Error::other)? {
            if frame.is_empty() {
                continue;
            }
            let said: Said = read_frame(&frame).map_err(io::Error::other)?;
            let id = match &said {
                Said::Kv(id, _)
                | Said::Found(id, _)
                | Said::Kept(id, _)
                | Said::Submitted(id, _) => *id,
                Said::Changed(id, _) => {
                    let id = *id;
                    self.changed(id, said);
                    continue;
                }
            };
            self.weigh(id, &said);
            self.answer(id, Ok(said));
        }
        Ok(())
    }

    /// Looks for a better node where this one has answered nothing since a request came that it had no
    /// quorum for.
    fn weigh(&mut self, id: u64, said: &Said) {
        let Some(pending) = self.pending.get(&id) else { return };
        if !has_no_quorum(said) {
            self.served = Instant::now();
        } else if pending.since >= self.served
            && self.search.is_none()
            && self.client.nodes().len() > 1
        {
            let (client, here) = (self.client.clone(), self.node);
            self.search = Some(tokio::spawn(async move { client.better_than(here).await }));
        }
    }

    fn changed(&mut self, id: u64, said: Said) {
        let (Said::Changed(_, result), Some(watching)) = (said, self.watches.get_mut(&id)) else {
            return;
        };
        match result {
            Ok(changes) => {
                let seen = changes.seen;
                match watching.changes.try_send(Ok(changes)) {
                    Ok(()) => watching.watch.after = Some(seen),
                    Err(mpsc::error::TrySendError::Full(_)) => self.too_slow(id),
                    Err(mpsc::error::TrySendError::Closed(_)) => {
                        self.watches.remove(&id);
                        tell(&mut self.out, &Asked::Unwatch { id });
                    }
                }
            }
            // The node stops; the next one goes on.
            Err(Refusal::Unavailable(_)) => {}
            Err(refusal) => {
                if let Some(watching) = self.watches.remove(&id) {
                    watching.changes.try_send(Err(refusal)).ok();
                }
            }
        }
    }

    /// A reader that is behind gets the rest from the node once more, when it has caught up a little.
    fn too_slow(&mut self, id: u64) {
        let Some(watching) = self.watches.remove(&id) else { return };
        tell(&mut self.out, &Asked::Unwatch { id });
        let why = "the watch (its reader was too slow), and so a change".to_owned();
        let changes = watching.changes;
        tokio::spawn(async move { changes.send(Err(Refusal::Compacted(why))).await.ok() });
    }
}

/// What a search found; never where there is none.
async fn found(search: &mut Option<JoinHandle<Option<usize>>>) -> Option<usize> {
    match search {
        Some(searching) => searching.await.ok().flatten(),
        None => std::future::pending().await,
    }
}

/// Whether that may be: a node that is cut off may know no leader, or wait for the one that was.
fn has_no_quorum(said: &Said) -> bool {
    let late = |refusal: &Refusal| matches!(refusal, Refusal::Unavailable(_) | Refusal::Timeout(_));
    match said {
        Said::Kv(_, Err(refusal))
        | Said::Found(_, Err(refusal))
        | Said::Kept(_, Err(refusal))
        | Said::Submitted(_, Err(refusal)) => late(refusal),
        // Parts of it went to several groups.
        Said::Submitted(_, Ok(each)) => {
            !each.is_empty() && each.iter().all(|one| one.as_ref().is_err_and(late))
        }
        Said::Kv(_, Ok(_)) | Said::Found(_, Ok(_)) | Said::Kept(_, Ok(_)) | Said::Changed(..) => {
            false
        }
    }
}

/// Somebody whom the log has not met.
fn stranger(client: &Client) -> ClientId {
    ClientId(client.fresh_trace().0)
}

fn put(out: &mut BytesMut, asked: &Asked) -> Result<(), Refusal> {
    let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    put_frame(out, asked).map_err(|error| match error {
        LinkError::TooLong { got } => {
            let (got, limit) = (wide(got), wide(FRAME_BYTES_MAX));
            Refusal::TooLarge { what: "the request".to_owned(), got, limit }
        }
        LinkError::Garbled(_) => unreachable!("nothing was read"),
    })
}

/// The same for what was put before, and for what nobody has an answer to.
fn tell(out: &mut BytesMut, asked: &Asked) {
    put(out, asked).ok();
}
