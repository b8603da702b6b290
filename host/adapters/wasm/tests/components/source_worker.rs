//! A worker from source with a scripted guest, on a node that accepts everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_types::problem::Problem;
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::service::ReplyFuture;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::workflow::JournalWritten;
use quorate_types::{Payload, TaskId, TaskSpec, Token};
use quorate_wasm::source::{Description, Source};
use quorate_wasm::{AgentEnv, AgentFault, AgentHost, Grants, Level, Work, WorkKind, WorkerPool};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::agents::work;
use crate::guests::source::{Act, interpreter};
use crate::wasi::HOST;

pub(crate) const SECRET: &str = "hunter2";

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) requests: Mutex<Vec<WorkRequest>>,
    pub(crate) task_lines: Mutex<Vec<(TaskId, Level, String)>>,
    has_request: Notify,
}

impl Node {
    pub(crate) async fn has_requests(&self, count: usize) {
        while self.requests.lock().len() < count {
            self.has_request.notified().await;
        }
    }
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        1_000
    }

    fn secret_values(&self) -> Vec<String> {
        vec![SECRET.to_owned()]
    }

    fn log_for_task(&self, task: TaskId, level: Level, text: &str) {
        self.task_lines.lock().push((task, level, text.to_owned()));
    }

    fn serve(&self, request: WorkRequest) -> ReplyFuture<Result<WorkAnswer, Box<Problem>>> {
        let answer = if let WorkRequest::Write(write) = &request {
            let suspended = write.suspend.is_some();
            WorkAnswer::Written(JournalWritten { entries: Vec::new(), more: false, suspended })
        } else {
            WorkAnswer::Done
        };

        self.requests.lock().push(request);
        self.has_request.notify_one();
        Box::pin(std::future::ready(Ok(answer)))
    }
}

pub(crate) struct Worker {
    pub(crate) pool: Arc<WorkerPool>,
    pub(crate) node: Arc<Node>,
    started: Arc<AtomicUsize>,
}

pub(crate) struct Attempt {
    running: JoinHandle<Result<Payload, AgentFault>>,
    wanted: Option<watch::Sender<()>>,
}

impl Attempt {
    pub(crate) fn cancel(&mut self) {
        self.wanted = None;
    }

    pub(crate) async fn outcome(mut self) -> Result<Payload, AgentFault> {
        (&mut self.running).await.unwrap()
    }
}

impl Worker {
    pub(crate) fn new(script: &[Act<'_>], grants: Grants) -> Self {
        Self::on(&HOST, script, grants)
    }

    pub(crate) fn on(host: &AgentHost, script: &[Act<'_>], grants: Grants) -> Self {
        let capabilities = vec!["dig".to_owned(), "hermit".to_owned()];
        let description =
            Description { name: "app".to_owned(), capabilities, ..Description::default() };
        let interpreter = interpreter(script);
        let source = Source { interpreter: &interpreter, description, archive: &[0; 1024] };
        let component = host.admit(&source.encode(), grants).unwrap();

        let node = Arc::new(Node::default());
        let started = Arc::new(AtomicUsize::new(0));
        let create = {
            let component = Arc::clone(&component);
            let node = Arc::clone(&node);
            let started = Arc::clone(&started);
            move || {
                started.fetch_add(1, Ordering::Relaxed);
                component.start(Arc::clone(&node) as _, 7)
            }
        };
        Self { pool: WorkerPool::new(component, create, false), node, started }
    }

    /// The number of instances that have been started.
    pub(crate) fn instances(&self) -> usize {
        self.started.load(Ordering::Relaxed)
    }

    /// Attempts that are made before the test's next `await` all wait when an instance comes.
    pub(crate) fn task(&self, id: u64) -> Attempt {
        self.task_of(id, "dig")
    }

    pub(crate) fn task_of(&self, id: u64, capability: &str) -> Attempt {
        self.run(capability, Some(grant(id, capability)))
    }

    pub(crate) fn call(&self) -> Attempt {
        self.run("dig", None)
    }

    fn run(&self, capability: &str, lease: Option<LeaseGrant>) -> Attempt {
        let kind = if lease.is_some() { WorkKind::Task } else { WorkKind::Call };
        let work = Work { kind, capability: capability.to_owned(), ..work("") };
        let listener: Listener = Arc::new(|_update| Ok(()));
        let (sender, wanted) = watch::channel(());

        let pool = Arc::clone(&self.pool);
        let reader = (listener, ReadPosition::default());
        let running = tokio::spawn(async move { pool.run(work, lease, reader, wanted).await });
        Attempt { running, wanted: Some(sender) }
    }

    /// The report or the pause with which the attempt has ended.
    pub(crate) fn ending(&self) -> String {
        format!("{:?}", self.node.requests.lock().last().unwrap())
    }
}

pub(crate) fn grant(task: u64, capability: &str) -> LeaseGrant {
    let lease = LeaseView {
        task: TaskId(task),
        agent: Default::default(),
        incarnation: Default::default(),
        token: Token(1),
        policy_epoch: Default::default(),
        term_ms: 10_000,
        attempt: 1,
    };
    let spec = TaskSpec { capabilities: vec![capability.to_owned()], ..TaskSpec::default() };
    LeaseGrant { lease, spec, state: None, journal: Some(Vec::new()) }
}
