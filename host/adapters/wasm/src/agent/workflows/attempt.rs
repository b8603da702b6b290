//! The interfaces `quorate:workflow/journal`, `quorate:replay` and `quorate:session`, as adapters to
//! the worker core.
//!
//! The core owns the journal, its replay, the events and the state. An [`Attempt`] checks the
//! guest's arguments, blocks it until the core has an answer, and translates faults both ways.

mod children;
mod ending;
mod events;
mod footprint;
mod halt;
mod link;
mod state;
mod steps;
mod waits;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::text::clipped;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::Deferral;
use quorate_types::workflow::{EntryKind, JOURNAL_ENTRIES_MAX};
use quorate_types::{Payload, TaskId, TaskSpec, Token, TraceId};
use quorate_worker::{Ask, Failure, OperationId, Run};
use tokio::sync::OnceCell;

use self::children::Children;
use self::footprint::Footprint;
pub(in crate::agent) use self::halt::Halt;
use self::link::{Ended, Link, Server};
use self::steps::Steps;
pub(in crate::agent) use self::waits::Timed;
use super::worker_core::Node;
use crate::agent::node::env::AgentEnv;
use crate::agent::node::work::{Turn, Work};
use crate::agent::node::workflow::JournalEnv;
use crate::agent::store::arguments::fault;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::telemetry::console::SharedConsole;
use crate::memory::buffer::{Buffer, Buffers};

/// The instance shares the attempt with its caller, because a program's store is gone before its
/// result is known.
pub(in crate::agent) struct Attempt {
    env: Arc<dyn AgentEnv>,
    console: SharedConsole,
    buffers: Buffers,
    node: Arc<Node>,
    /// `None` without a cluster.
    lease: Option<(TaskId, Token)>,
    number: u32,
    trace: TraceId,
    turn: Option<Turn>,
    /// Whether the guest is a WASI program, whose `spawn` creates its child at once.
    is_program: bool,
    /// Started at the first use, which most tasks never make.
    link: OnceCell<Link>,
    guest: Mutex<Guest>,
}

/// The facts about the guest that the core does not have.
#[derive(Default)]
struct Guest {
    /// The entries that it has asked for, by name.
    asked: BTreeMap<String, (OperationId, EntryKind)>,
    /// The number of those, and of its calls of `patched`.
    operations: u32,
    has_journal: bool,
    steps: Steps,
    children: Children,
    /// The names of the locks that it has taken and not released, by their handles.
    locks: BTreeMap<u32, String>,
    /// The memory of its changes to the state, by key.
    changes: BTreeMap<String, Buffer>,
    has_emitted: bool,
    /// Its latest progress, until the core has it.
    progress: Option<Progress>,
    /// The text of the latest fault `invalid` with which the host has refused a call.
    refusal: Option<String>,
    /// The text of the fault with which a graceful cancel has interrupted it.
    interruption: Option<String>,
    /// The reason for a pause that a trap has kept the host from making at once.
    halt: Option<Halt>,
}

pub(in crate::agent) fn journals(env: &dyn AgentEnv) -> Result<&dyn JournalEnv, Fault> {
    env.journals().ok_or_else(no_cluster)
}

fn no_cluster() -> Fault {
    let reason = "a workflow needs a cluster; deploy the agent, for example to `quorate dev`";
    Fault::Invalid(reason.to_owned())
}

impl Attempt {
    pub(in crate::agent) fn new(
        node: Node,
        console: SharedConsole,
        work: &Work,
        turn: Option<Turn>,
        is_program: bool,
    ) -> Self {
        Self {
            env: Arc::clone(&node.env),
            console,
            buffers: node.buffers.clone(),
            lease: work.lease.filter(|_lease| node.env.journals().is_some()),
            node: Arc::new(node),
            number: work.attempt,
            trace: work.trace,
            turn,
            is_program,
            link: OnceCell::new(),
            guest: Mutex::default(),
        }
    }

    fn guest(&self) -> MutexGuard<'_, Guest> {
        self.guest.lock()
    }

    pub(in crate::agent) fn task(&self) -> Result<TaskId, Fault> {
        self.lease.map(|(task, _token)| task).ok_or_else(no_cluster)
    }

    fn has_safe_defaults(&self) -> bool {
        self.env.journals().is_some_and(|journals| journals.has_safe_defaults())
    }

    /// Starts the core. Without a cluster, it only keeps the state.
    async fn link(&self) -> Result<&Link, Fault> {
        let start = async || {
            let server = Server {
                env: Arc::clone(&self.env),
                node: Arc::clone(&self.node),
                console: Arc::clone(&self.console),
                memory: Mutex::new(Footprint::new(self.buffers.create(0))),
                verdict: Mutex::default(),
            };
            Ok(Link::start(server, self.grant().await?, !self.has_safe_defaults()))
        };

        match self.link.get() {
            Some(link) => Ok(link),
            None => Box::pin(self.link.get_or_try_init(start)).await,
        }
    }

    /// The kernel gives a plugin only parts of its lease.
    async fn grant(&self) -> Result<LeaseGrant, Fault> {
        let mut spec = match self.lease {
            Some((task, _token)) => journals(&*self.env)?.spec(task).await.map_err(fault)?,
            None => TaskSpec { capabilities: vec!["local".to_owned()], ..TaskSpec::default() },
        };
        // The guest has its input already.
        spec.input = Payload::default();
        if let Some(turn) = &self.turn {
            spec = spec.in_session(turn.session.clone());
        }

        let (task, token) = self.lease.unwrap_or_default();
        let lease = LeaseView {
            task,
            token,
            attempt: if self.lease.is_some() { self.number } else { 1 },
            agent: Default::default(),
            incarnation: Default::default(),
            policy_epoch: Default::default(),
            term_ms: 0,
        };
        let state = self.turn.as_ref().and_then(|turn| turn.state.clone());
        Ok(LeaseGrant { lease, spec, state, journal: None })
    }

    /// Returns the core, once it has the journal.
    async fn journal(&self) -> Result<&Link, Fault> {
        self.task()?;
        let link = self.link().await?;

        if !self.guest().has_journal {
            self.or_end(link.wait(|run| run.poll_journal().then_some(())).await).await?;
            self.guest().has_journal = true;
        }
        Ok(link)
    }

    /// Makes a request of the run that does not block, once it has the journal.
    async fn act<T>(&self, act: impl FnOnce(&mut Run) -> T) -> Result<T, Fault> {
        let result = self.journal().await?.act(act);
        self.or_end(result).await
    }

    /// Blocks the guest until `check` finds something. Never returns if the task suspends.
    async fn block<T>(&self, check: impl FnMut(&mut Run) -> Option<T>) -> Result<T, Fault> {
        let result = self.journal().await?.block(check).await;
        self.or_end(result).await
    }

    /// If the core has ended the attempt, returns its failure, or never.
    async fn or_end<T>(&self, result: Result<T, Ended>) -> Result<T, Fault> {
        if let Ok(value) = result {
            return Ok(value);
        }

        Err(match self.link().await?.verdict().await {
            Err(failure) => Fault::Internal(failure.error),
            Ok(_effects) => Fault::Invalid("the task has ended".to_owned()),
        })
    }

    /// Asks for an entry, or for the answer to `patched`.
    async fn ask(
        &self,
        name: String,
        ask: Ask,
        kind: Option<EntryKind>,
    ) -> Result<OperationId, Fault> {
        if self.guest().operations >= JOURNAL_ENTRIES_MAX {
            let reason = format!("an attempt has at most {JOURNAL_ENTRIES_MAX} entries");
            return Err(Fault::Invalid(reason));
        }

        let lock = self.any_lock();
        let asked = self.act(|run| run.ask(name.clone(), ask, lock.as_deref())).await?;
        let operation = asked.map_err(|refusal| self.fault_of(&refusal))?;

        let mut guest = self.guest();
        guest.operations += 1;
        if let Some(kind) = kind {
            guest.asked.insert(name, (operation, kind));
            guest.children.go_on();
        }
        Ok(operation)
    }

    fn any_lock(&self) -> Option<String> {
        self.guest().locks.values().next().cloned()
    }

    /// Converts a refusal of the core, or a graceful cancel.
    fn fault_of(&self, failure: &Failure) -> Fault {
        let reason = failure.to_string();
        if failure.is_cancelled() {
            self.guest().interruption = Some(reason.clone());
        }
        Fault::Invalid(reason)
    }

    /// Ends the attempt, whatever the guest would do with a fault. Returns only if the lease goes on.
    async fn stop<T>(&self, failure: Failure) -> Result<T, Fault> {
        self.link().await?.act(|run| run.fail(failure)).ok();
        self.or_end(Err(Ended)).await
    }
}

/// The facts that the host functions report and need.
impl Attempt {
    /// Pauses the run. Returns only if the cluster refuses to take the task back.
    pub(in crate::agent) async fn halt(&self, halt: Halt) -> Result<(), Fault> {
        self.stop(halt.failure(self.task()?)).await
    }

    /// Gives the task back without a failure. Returns only if it cannot be deferred.
    pub(in crate::agent) async fn defer(&self, delay_ms: u64, reason: String) {
        let Some(((task, token), journals)) = self.lease.zip(self.env.journals()) else { return };
        let deferral =
            Deferral { task, token, delay_ms, reason: clipped(reason, REASON_BYTES_MAX) };

        if journals.defer(deferral).await.is_ok() {
            // The node drops this work once it sees that the lease has ended.
            self.console.lock().flush();
            std::future::pending::<()>().await;
        }
    }

    pub(in crate::agent) fn session(&self) -> Option<String> {
        self.turn.as_ref().map(|turn| turn.session.clone())
    }

    pub(in crate::agent) fn is_cancelling(&self) -> bool {
        self.guest().interruption.is_some()
    }

    /// Remembers the text of a fault `invalid`, in case the guest returns it.
    pub(in crate::agent) fn on_refused(&self, refusal: &str) {
        self.guest().refusal = Some(refusal.to_owned());
    }

    pub(in crate::agent) fn on_progress(&self, progress: Progress) {
        self.guest().progress = Some(progress);
    }

    pub(in crate::agent) fn on_locked(&self, handle: u32, lock: String) {
        self.guest().locks.insert(handle, lock);
    }

    /// Returns the name of a lock that this attempt has taken.
    pub(in crate::agent) fn on_unlocked(&self, handle: u32) -> Option<String> {
        self.guest().locks.remove(&handle)
    }

    pub(in crate::agent) fn locks(&self) -> BTreeMap<u32, String> {
        self.guest().locks.clone()
    }

    /// The name of a running step. There is seldom more than one.
    pub(in crate::agent) fn running_step(&self) -> Option<String> {
        self.guest().steps.latest().map(|step| step.name.clone())
    }

    /// A child whose end the guest has seen or caused needs no further wait.
    pub(in crate::agent) fn on_task_ended(&self, task: TaskId) {
        if let Some(link) = self.link.get() {
            link.act(|run| run.release_child(task)).ok();
        }
    }
}
