//! The event loop: waits for an input or the kernel's timer, feeds a batch of inputs to the kernel,
//! and executes the resulting effects.

mod backlog;
mod blob_scan;
mod disk_watch;
mod group_change;
mod jobs;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender, Select2};
use parking_lot::Mutex;
use quorate_kernel::io::Input;
use quorate_kernel::{
    Effect, Kernel, LogFailure, Now, PackSource, Preparation, PreparationError, Ticket, WorkId,
    WorkOrder,
};
use quorate_raft::{ProposeError, Raft, ReadError, run_blocking};
use quorate_types::progress::ReadPosition;
use quorate_types::span::SpanId;
use quorate_types::{Disk, GroupId, Lane, Network, Time};

use crate::archive;
use crate::blobs::{self, GroupsGuard};
use crate::handle::{Handle, Waiters, compaction};
use crate::inbox::Mailbox;
use crate::parts::Parts;
use crate::queue::yield_now;
use crate::session_packs;
use crate::telemetry::Telemetry;
use backlog::Backlog;
use blob_scan::scan_blobs;
use disk_watch::DiskWatch;
use jobs::Job;

/// Inputs per step. Bounds how long effects wait behind inputs.
const STEP_INPUTS: usize = 256;
/// Minimum pause between two timer-only steps, which lets other tasks run.
const TIMER_PAUSE: Duration = Duration::from_millis(1);

type CancelSender<RT> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<()>;

struct RunningWork<RT: AsyncRuntime> {
    cancel: CancelSender<RT>,
    position: ReadPosition,
}

/// The event loop, which owns the kernel.
pub struct EventLoop<RT: AsyncRuntime, D: Disk, W: Network> {
    kernel: Kernel,
    parts: Parts<RT, D, W>,
    waiters: Arc<Mutex<Waiters<RT>>>,
    telemetry: Arc<Telemetry>,
    running_work: BTreeMap<WorkId, RunningWork<RT>>,
    /// The work that this step starts.
    jobs: Vec<Job>,
    origin: RT::Instant,
    backlog: Backlog,
    disk: DiskWatch,
    /// The sleep and its deadline, reused because most steps leave the deadline unchanged.
    timer: Option<(Time, Pin<Box<RT::Sleep>>)>,
    /// Dropped with the loop, which ends blob garbage collection.
    _running: CancelSender<RT>,
    /// The same for the keeper of a server's blobs.
    _keeping: CancelSender<RT>,
    /// The same for the tasks that compactions need.
    _compacting: Vec<CancelSender<RT>>,
    _groups_guard: GroupsGuard<RT, D, W>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> std::fmt::Debug for EventLoop<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventLoop").field("kernel", &self.kernel).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> EventLoop<RT, D, W> {
    /// Spawns the loop and returns the node's handle. `make` builds the kernel at time zero. The
    /// loop ends when the handle's `stop` is called or the log fails.
    pub fn start(parts: Parts<RT, D, W>, make: impl FnOnce(Now) -> Kernel) -> Handle<RT, D, W> {
        let origin = <RT::Instant as Instant>::now();
        let kernel = make(Now { mono: Time::ZERO, wall: (parts.wall)() });
        let waiters = Arc::new(Mutex::new(Waiters::default()));
        let telemetry = Arc::new(Telemetry::default());
        let handle = Handle::new(parts.clone(), Arc::clone(&waiters), Arc::clone(&telemetry));
        let (_running, ended) = <RT::Oneshot as Oneshot>::channel();
        drop(RT::spawn(scan_blobs(handle.clone(), parts.clone(), ended)));
        let _groups_guard = parts.blobs.attach(parts.groups.clone());
        let (_keeping, keeper_ended) = <RT::Oneshot as Oneshot>::channel();
        let (tunnel, events) = (parts.mailbox.tunnel.clone(), parts.mailbox.events.clone());
        let mut _compacting = vec![spawn_scoped::<RT>(compaction::serve(handle.clone()))];
        if parts.groups.is_worker() {
            tunnel.start_ids_at((parts.wall)().0);
        } else {
            drop(RT::spawn(blobs::keep(parts.clone(), keeper_ended)));
            let tracker =
                parts.blobs.clone().track_uploads(parts.groups.clone(), handle.civil_clock());
            _compacting.push(spawn_scoped::<RT>(tracker));
            _compacting.push(spawn_scoped::<RT>(parts.blobs.clone().track_attachments()));
            let (network, service) = (parts.network.clone(), Arc::new(handle.clone()));
            let groups = parts.groups.clone();
            let denial = move |node, restriction: &_, reason: &_| {
                groups.view(GroupId::SYSTEM).denial(node, restriction, reason)
            };
            drop(RT::spawn(crate::tunnel::serve::<RT, W>(
                tunnel, network, service, events, denial,
            )));
        }
        let running_work = BTreeMap::new();
        let backlog = Backlog::default();
        let event_loop = Self {
            kernel,
            parts,
            waiters,
            telemetry,
            running_work,
            jobs: Vec::new(),
            origin,
            backlog,
            disk: DiskWatch::default(),
            timer: None,
            _running,
            _keeping,
            _compacting,
            _groups_guard,
        };
        drop(RT::spawn(event_loop.run()));
        handle
    }

    fn now(&self) -> Now {
        let duration = <RT::Instant as Instant>::now() - self.origin;
        Now { mono: Time::ZERO + duration, wall: (self.parts.wall)() }
    }

    async fn run(mut self) {
        // The runtime swallows task panics. Without its kernel a node would keep leading and look
        // healthy while answering nothing, so a panic must stop it.
        let _guard = PanicGuard(self.parts.mailbox.clone());
        let mut pause = Duration::ZERO;
        while let Ok(first) = self.next_input(pause).await {
            // A timer that stays due is waiting for another task to make progress.
            pause = if first.is_none() { TIMER_PAUSE } else { Duration::ZERO };
            let now = self.now();
            if let Some(input) = first {
                self.feed(now, input);
            }
            for _ in 1..STEP_INPUTS {
                let Some(input) = self.parts.mailbox.inputs.try_pop() else { break };
                self.feed(now, input);
            }
            if let Some(disk) = self.disk.poll(now.mono, &self.parts.groups) {
                self.feed(now, Input::Disk(disk));
            }
            self.kernel.tick(now);
            // Before the responses, so that a client finds what it has waited for.
            if let Some(upstream) = self.kernel.upstream() {
                self.parts.groups.publish(self.kernel.view(), upstream);
            }
            self.with_waiters(|waiters| waiters.phase = self.kernel.phase());
            while let Some(effect) = self.kernel.poll_effect() {
                self.execute(effect);
            }
            jobs::start(&self.parts, std::mem::take(&mut self.jobs));
            self.backlog.flush(&self.parts.network);
            self.publish();
            if !self.parts.mailbox.inputs.is_empty() {
                yield_now().await;
            }
        }
        if self.parts.mailbox.failure().is_none() {
            self.kernel.stop(self.now());
            while let Some(effect) = self.kernel.poll_effect() {
                self.execute(effect);
            }
        }
        self.end();
    }

    /// Waits for an input, or returns `None` when the kernel's timer is due.
    async fn next_input(&mut self, pause: Duration) -> Result<Option<Input>, Closed> {
        let inputs = self.parts.mailbox.inputs.clone();
        if inputs.is_closed() {
            return Err(Closed);
        }
        // The network does not signal free capacity, so a backlog is polled.
        let retry_at = (!self.backlog.is_empty()).then(|| self.now().mono + TIMER_PAUSE);
        let Some(due) = self.kernel.poll_timeout().into_iter().chain(retry_at).min() else {
            return inputs.pop().await.map(Some).ok_or(Closed);
        };
        let now = self.now().mono;
        let due = due.max(now + pause);
        if due <= now {
            return Ok(inputs.try_pop());
        }
        self.timer.take_if(|(set, _sleep)| *set != due);
        let at = self.origin + due.since(Time::ZERO);
        let (_due, sleep) = self.timer.get_or_insert_with(|| (due, Box::pin(RT::sleep_until(at))));
        match RT::select2(inputs.pop(), sleep).await {
            Select2::First(input) => input.map(Some).ok_or(Closed),
            Select2::Second(()) => Ok(None),
        }
    }

    fn feed(&mut self, now: Now, input: Input) {
        if let Input::WorkEnded(work, _result) = &input {
            self.running_work.remove(work);
        }
        if let Input::GroupMembers { group: GroupId::SYSTEM, voters, .. } = &input {
            self.parts.blobs.set_voters(voters.iter().copied().collect());
        }
        if let Input::Leadership { group, leader, .. } = &input {
            self.telemetry.on_leadership(*group, *leader == Some(self.kernel.node()));
        }
        if let Input::Applied { group, events, view, .. } = &input {
            // The clock may have been corrected since the start.
            let civil = self.kernel.clock_correction().apply(now.wall);
            self.telemetry.on_applied(*group, events, view, civil - now.mono.since(Time::ZERO));
        }
        self.kernel.handle(now, input);
    }

    fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Respond(id, result) => {
                // Sent outside the lock, because the woken task takes it next.
                if let Some(requester) = self.with_waiters(|waiters| waiters.requester(id)) {
                    // The requester may have just gone away.
                    drop(requester.send(result));
                }
            }
            Effect::CallEvent(id, event) => {
                if !self.with_waiters(|waiters| waiters.send_event(id, event)) {
                    self.parts.mailbox.inputs.push_always(Input::CancelCall(id));
                }
            }
            Effect::Page(id, page) => self.with_waiters(|waiters| waiters.send_page(id, page)),
            Effect::Send(to, Lane::Call, frame) => {
                self.backlog.send(&self.parts.network, to, frame);
            }
            Effect::Send(to, lane, frame) => {
                if let Err(error) = self.parts.network.send(to, lane, frame) {
                    tracing::debug!(%to, ?lane, %error, "cannot send a frame");
                }
            }
            Effect::Relay(peer, via) => self.parts.mailbox.routes.set_relay(peer, via),
            Effect::Propose(ticket, group, command) => self.propose(ticket, group, command),
            Effect::Barrier(ticket, group) => self.barrier(ticket, group),
            Effect::ChangeGroup(ticket, group, change) => {
                let (raft, inputs) = (self.raft(group), self.parts.mailbox.inputs.clone());
                let blobs = self.parts.blobs.clone();
                drop(RT::spawn(async move {
                    let result = group_change::change(&raft, &blobs, group, change).await;
                    inputs.push_always(Input::GroupChanged(ticket, result));
                }));
            }
            Effect::StartWork(work, order) => self.start_work(work, *order),
            Effect::CancelWork(work) => {
                if let Some(RunningWork { cancel, .. }) = self.running_work.remove(&work) {
                    // The send fails if the work has just finished.
                    cancel.send(()).ok();
                }
            }
            Effect::ReplyRead(work, bytes) => {
                if let Some(running) = self.running_work.get(&work) {
                    running.position.advance_to(bytes);
                }
            }
            Effect::Host(change) => self.parts.plugins.host(change),
            Effect::ReadLogs(ticket, query) => {
                let lines = self.parts.plugins.logs(&query);
                self.parts.mailbox.inputs.push_always(Input::Logs(ticket, lines));
            }
            Effect::Prepare(ticket, preparation) => self.prepare(ticket, preparation),
            Effect::StorePacks(ticket, ledger, source, memory_max) => {
                let level = self.kernel.view().system().feature_level();
                let blobs = self.parts.blobs.clone();
                blobs.set_quorum_space(self.kernel.quorum_space());
                let inputs = self.parts.mailbox.inputs.clone();
                drop(RT::spawn(async move {
                    let result = match source {
                        PackSource::Tasks => archive::store(&blobs, ledger, memory_max).await,
                        PackSource::Sessions => {
                            session_packs::store(&blobs, ledger, memory_max, level).await
                        }
                        PackSource::SparsePacks => {
                            session_packs::rewrite_sparse(&blobs, ledger).await
                        }
                    };
                    inputs.push_always(Input::PacksStored(ticket, result));
                }));
            }
            Effect::ReadArchive(ticket, read) => {
                let blobs = self.parts.blobs.clone();
                let inputs = self.parts.mailbox.inputs.clone();
                drop(RT::spawn(async move {
                    let result = archive::load(&blobs, read).await;
                    inputs.push_always(Input::ArchiveRead(ticket, result));
                }));
            }
            Effect::ReadSession(ticket, read) => {
                let blobs = self.parts.blobs.clone();
                let inputs = self.parts.mailbox.inputs.clone();
                drop(RT::spawn(async move {
                    let result = session_packs::load(&blobs, *read).await;
                    inputs.push_always(Input::SessionRead(ticket, result.map(Box::new)));
                }));
            }
            Effect::ParseBody(call, body) => {
                let inputs = self.parts.mailbox.inputs.clone();
                drop(RT::spawn(async move {
                    // This fails only if the runtime is stopping.
                    if let Ok(parsed) = run_blocking::<RT, _>(move || body.parse()).await {
                        inputs.push_always(Input::BodyParsed(call, parsed));
                    }
                }));
            }
            Effect::ClusterEvent(kind) => {
                let observer = self.kernel.node();
                let now = self.kernel.clock_correction().apply((self.parts.wall)());
                self.parts.mailbox.cluster_events.append(now, observer, kind);
            }
            Effect::Stop(reason) => self.parts.mailbox.fail(reason),
            Effect::SavePolicyState(state) => {
                drop(RT::spawn(self.parts.plugins.save_policy_state(state)));
            }
            Effect::DropBlobs(unused) => {
                let blobs = self.parts.blobs.clone();
                drop(RT::spawn(async move { blobs.delete_expired(unused).await }));
            }
        }
    }

    fn with_waiters<T>(&self, apply: impl FnOnce(&mut Waiters<RT>) -> T) -> T {
        apply(&mut self.waiters.lock())
    }

    fn raft(&self, group: GroupId) -> Raft<RT, D> {
        let Some(raft) = self.parts.groups.get(group) else {
            unreachable!("the kernel uses the same layout, which has no group {group}")
        };
        raft.clone()
    }

    fn propose(&self, ticket: Ticket, group: GroupId, command: Bytes) {
        let (raft, inputs) = (self.raft(group), self.parts.mailbox.inputs.clone());
        drop(RT::spawn(async move {
            let result = raft.propose(command).await.map_err(|error| match error {
                ProposeError::NotLeader { .. } => LogFailure::NotLeader,
                ProposeError::Busy(_) => LogFailure::Busy,
                ProposeError::DiskFull => LogFailure::DiskFull,
                ProposeError::TooLarge { .. } => LogFailure::TooLarge,
                ProposeError::Stopped | ProposeError::Unknown => LogFailure::Unknown,
            });
            inputs.push_always(Input::Proposed(ticket, result));
        }));
    }

    fn barrier(&self, ticket: Ticket, group: GroupId) {
        let (raft, inputs) = (self.raft(group), self.parts.mailbox.inputs.clone());
        drop(RT::spawn(async move {
            let result = raft.read_barrier().await.map_err(|error| match error {
                ReadError::NotLeader { .. } => LogFailure::NotLeader,
                ReadError::Busy(_) => LogFailure::Busy,
                ReadError::NoQuorum | ReadError::Stopped => LogFailure::Unknown,
            });
            inputs.push_always(Input::Barrier(ticket, result));
        }));
    }

    fn start_work(&mut self, work: WorkId, mut order: WorkOrder) {
        if let (Some(task), Some(tracer)) = (order.task, self.telemetry.tracer())
            && tracer.samples(order.trace)
        {
            let lease = self.kernel.view().lease(task);
            order.parent = lease.map(|lease| SpanId::of_attempt(task, lease.token));
        }
        let (cancel, cancelled) = <RT::Oneshot as Oneshot>::channel();
        let position = ReadPosition::default();
        self.running_work.insert(work, RunningWork { cancel, position: position.clone() });
        self.jobs.push(jobs::create(&self.parts, (work, order), position, cancelled));
    }

    fn prepare(&self, ticket: Ticket, preparation: Preparation) {
        let digest = preparation.digest;
        let (blobs, plugins) = (self.parts.blobs.clone(), Arc::clone(&self.parts.plugins));
        let inputs = self.parts.mailbox.inputs.clone();
        drop(RT::spawn(async move {
            let result = match blobs.get(digest).await {
                Ok(component) => plugins.prepare(preparation, component).await,
                Err(error) => Err(PreparationError::Absent(error.to_string())),
            };
            inputs.push_always(Input::Prepared(ticket, digest, result));
        }));
    }

    fn publish(&self) {
        let ready = self.kernel.ready();
        let (counts, health) = (self.kernel.metrics(), self.kernel.health());
        let callers = self.with_waiters(|waiters| {
            waiters.clock_correction = self.kernel.clock_correction();
            waiters.valid_tokens = self.kernel.valid_tokens().cloned();
            waiters.publish(ready, counts, health)
        });
        callers.into_iter().for_each(Waker::wake);
    }

    fn end(&mut self) {
        self.running_work.clear();
        self.parts.mailbox.tunnel.close();
        self.with_waiters(Waiters::end);
    }
}

struct PanicGuard(Mailbox);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail("the kernel has panicked".to_owned());
        }
    }
}

/// The mailbox is closed, so the loop must end.
struct Closed;

/// Runs a task until the result is dropped.
fn spawn_scoped<RT: AsyncRuntime>(
    task: impl Future<Output = ()> + Send + 'static,
) -> CancelSender<RT> {
    let (scope, ended) = <RT::Oneshot as Oneshot>::channel();
    drop(RT::spawn(async move { drop(RT::select2(ended, task).await) }));
    scope
}
