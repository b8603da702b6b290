//! The interface `quorate:worker/core`, with a scripted guest and a node that accepts everything.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::http::TaskReport;
use quorate_types::problem::Problem;
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::service::ReplyFuture;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::workflow::JournalWritten;
use quorate_types::{Payload, TaskId, TaskSpec, Token};
use quorate_wasm::source::{Description, Source};
use quorate_wasm::{AgentEnv, AgentFault, AgentInstance, Grant, Grants, Work, WorkKind};
use tokio::sync::{Notify, watch};

use crate::agents::work;
use crate::guests::source::Act::{Await, Configure, Finish, Flood, Send};
use crate::guests::source::{Act, interpreter};
use crate::wasi::HOST;

const SECRET: &str = "hunter2";

const RETURN: Act<'_> =
    Send(r#"[[0, "seen"], [1, {"return": {"result": [0, 4]}}], [1, "end"]]"#, "gold");
const END: Act<'_> = Send(r#"[[0, "seen"], [1, "end"]]"#, "");
const SLEEP: Act<'_> = Send(
    r#"[[0, "seen"], [1, {"ask": {"name": "nap", "entry": {"sleep": 9000}}}],
        [1, {"wait": {"request": 1, "operations": [0]}}], [1, "quiet"]]"#,
    "",
);

#[derive(Default)]
struct Node {
    requests: Mutex<Vec<WorkRequest>>,
    has_request: Notify,
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        1_000
    }

    fn secret_values(&self) -> Vec<String> {
        vec![SECRET.to_owned()]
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

struct Worker {
    instance: AgentInstance,
    node: Arc<Node>,
}

impl Worker {
    fn new(script: &[Act<'_>], grants: Grants) -> Self {
        let capabilities = vec!["dig".to_owned()];
        let description =
            Description { name: "app".to_owned(), capabilities, ..Description::default() };
        let interpreter = interpreter(script);
        let source = Source { interpreter: &interpreter, description, archive: &[0; 1024] };

        let node = Arc::new(Node::default());
        let component = HOST.admit(&source.encode(), grants).unwrap();
        Self { instance: component.start(Arc::clone(&node) as _, 7), node }
    }

    async fn run(
        &mut self,
        kind: WorkKind,
        wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let listener: Listener = Arc::new(|_update| Ok(()));
        let lease = (kind == WorkKind::Task).then(grant);
        let work = Work { kind, capability: "dig".to_owned(), ..work("") };

        self.instance.run_worker(work, lease, (listener, ReadPosition::default()), wanted).await
    }

    async fn task(&mut self) -> Result<Payload, AgentFault> {
        let (_cancel, wanted) = watch::channel(());
        self.run(WorkKind::Task, wanted).await
    }

    /// The report or the pause with which the attempt has ended.
    fn ending(&self) -> String {
        format!("{:?}", self.node.requests.lock().last().unwrap())
    }
}

fn grant() -> LeaseGrant {
    let lease = LeaseView {
        task: TaskId(7),
        agent: Default::default(),
        incarnation: Default::default(),
        token: Token(1),
        policy_epoch: Default::default(),
        term_ms: 10_000,
        attempt: 1,
    };
    let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
    LeaseGrant { lease, spec, state: None, journal: Some(Vec::new()) }
}

#[tokio::test]
async fn result_of_a_task_goes_to_the_node_and_a_reply_to_the_caller() {
    let mut worker = Worker::new(&[Await, RETURN, Finish], Grants::NONE);
    assert_eq!(worker.task().await, Ok(Payload::default()));
    assert!(worker.instance.is_running());

    let requests = worker.node.requests.lock().clone();
    let [WorkRequest::Finish(finish)] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!(finish.report, TaskReport::new(&grant().lease, Ok(Payload::Inline("gold".into()))));

    let mut worker = Worker::new(&[Await, RETURN, Finish], Grants::NONE);
    let (_cancel, wanted) = watch::channel(());
    assert_eq!(worker.run(WorkKind::Call, wanted).await, Ok(Payload::Inline("gold".into())));
    assert_eq!(*worker.node.requests.lock(), []);
}

#[tokio::test]
async fn failure_loses_its_secret() {
    let raise = r#"[[0, "seen"], [1, {"return": {"failure":
        {"kind": "permanent", "summary": "bad key hunter2"}}}], [1, "end"]]"#;
    let mut worker = Worker::new(&[Await, Send(raise, ""), Finish], Grants::ALL);

    worker.task().await.unwrap();
    assert!(worker.ending().contains("bad key [redacted]"), "{}", worker.ending());
    assert!(!worker.ending().contains(SECRET));
}

#[tokio::test]
async fn journal_needs_its_grant() {
    let script = [Await, SLEEP, Await, END, Finish];

    let mut granted = Worker::new(&script, Grants::from_iter([Grant::Journal]));
    granted.task().await.unwrap();
    assert!(granted.ending().starts_with("Write"), "{}", granted.ending());

    let mut refused = Worker::new(&script, Grants::NONE);
    refused.task().await.unwrap();
    assert_eq!(refused.node.requests.lock().len(), 1);
    assert!(refused.ending().contains("needs the grant `journal`"), "{}", refused.ending());
}

#[tokio::test]
async fn cancel_wakes_the_guest_and_keeps_its_instance() {
    let report = Send(r#"[[0, "seen"], [1, {"progress": {"done_ppm": 1, "note": ""}}]]"#, "");
    let mut worker = Worker::new(&[Await, report, Await, END, Finish], Grants::ALL);
    let node = Arc::clone(&worker.node);
    let (cancel, wanted) = watch::channel(());

    let cancel_later = async {
        node.has_request.notified().await;
        drop(cancel);
    };
    let (result, ()) = tokio::join!(worker.run(WorkKind::Task, wanted), cancel_later);

    assert_eq!(result, Ok(Payload::default()));
    assert!(worker.instance.is_running());
    assert!(worker.ending().starts_with("Progress"), "{}", worker.ending());
}

#[tokio::test]
async fn misuse_fails_the_attempt_and_drops_the_instance() {
    let check = r#"[[0, {"check": {"request": 1, "task": {}, "timeout_ms": 1}}]]"#;

    for (misuse, reason) in [
        (&[Send("[[1, 2", "")][..], "batch"),
        (&[Send(check, "")], "refuses a command"),
        (&[Configure], "`configure` twice"),
        (&[], "returned before the end of its job"),
    ] {
        let mut worker = Worker::new(&[&[Await], misuse].concat(), Grants::ALL);

        let Err(AgentFault::Failed(message)) = worker.task().await else { panic!("{reason}") };
        assert!(message.contains(reason), "{message}");
        assert!(!worker.instance.is_running());
        assert_eq!(*worker.node.requests.lock(), []);
    }
}

#[tokio::test]
async fn job_that_makes_the_host_hold_too_much_fails() {
    let spawn = r#"[[1, {"ask": {"name": "??",
        "entry": {"child": {"task": {}, "input": [0, 1048576]}}}}]]"#;
    let mut worker = Worker::new(&[Await, Flood(spawn), END, Finish], Grants::ALL);

    worker.task().await.unwrap();
    assert_eq!(worker.node.requests.lock().len(), 1);
    assert!(worker.ending().contains("more than 128 MiB"), "{}", worker.ending());
}
