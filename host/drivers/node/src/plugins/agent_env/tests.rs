//! Tests of the error that an agent gets when the cluster does not answer a write.

use quorate_types::council::{CouncilReply, CouncilRequest, Proposal};
use quorate_types::kv::{Changes, KvWatch};
use quorate_types::service::Source;
use quorate_types::{Event, EventRevision, Reply, Request, ShardLayout, Submission, TaskSpec};
use quorate_wasm::agent::actions::ActionsEnv as _;

use super::*;
use crate::plugins::agent_logs::AgentLogs;

type Items<T> = Box<dyn Source<Result<T, RequestError>>>;

/// A node that answers every request with this error.
struct Failing(RequestError);

impl Failing {
    fn fail<T: Send + 'static>(&self) -> ReplyFuture<Result<T, RequestError>> {
        Box::pin(std::future::ready(Err(self.0.clone())))
    }
}

impl NodeService for Failing {
    fn request(&self, _request: Request, _ms: u64) -> ReplyFuture<Result<Reply, RequestError>> {
        self.fail()
    }

    fn council(
        &self,
        _: CouncilRequest,
        _: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        self.fail()
    }

    fn put_blob(&self, _content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        self.fail()
    }

    fn blob_bytes(&self, _digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        self.fail()
    }

    fn get_blob(&self, _digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        self.fail()
    }

    fn call(&self, _call: CallSpec) -> Items<CallEvent> {
        unreachable!()
    }

    fn events(&self, _after: Option<EventRevision>) -> Items<Event> {
        unreachable!()
    }

    fn kv_watch(&self, _watch: KvWatch) -> Items<Changes> {
        unreachable!()
    }

    fn backup(&self, _blobs: bool) -> Items<Bytes> {
        unreachable!()
    }

    fn layout(&self) -> ShardLayout {
        ShardLayout::ONE
    }

    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

fn agent_on(service: &Arc<dyn NodeService>) -> AgentEnvironment {
    let shared_env = Arc::new(SharedEnv::new(None));
    shared_env.open(service);
    AgentEnvironment {
        network: super::AgentNetwork::configured(&shared_env, &[], &[]),
        shared_env,
        namespace: "default".to_owned(),
        name: "writer".to_owned(),
        incarnation: Incarnation::default(),
        log: AgentLogs::default().writer("default", "writer", "writer"),
        plugin: "writer".to_owned(),
        variables: Arc::default(),
        role: None,
        action_limits: ActionLimits::default(),
        is_stopping: Arc::default(),
        on_request: None,
    }
}

fn submission(key: Option<&str>) -> Submission {
    let capabilities = vec!["charge".to_owned()];
    let idempotency_key = key.map(str::to_owned);
    let spec = TaskSpec { capabilities, idempotency_key, ..TaskSpec::default() };
    Submission { spec, nonce: Default::default(), counts_lost: false, delay_ms: 0 }
}

fn proposal(key: &str) -> Proposal {
    Proposal { topic: "t".to_owned(), value: Value::default(), key: key.to_owned() }
}

#[tokio::test]
async fn unanswered_write_is_in_doubt_unless_a_repeat_is_harmless() {
    for unanswered in [RequestError::Unavailable, RequestError::Timeout] {
        let service: Arc<dyn NodeService> = Arc::new(Failing(unanswered("no answer".to_owned())));
        let agent = agent_on(&service);

        for (what, error, is_in_doubt) in [
            ("put", agent.change_key("k".into(), Some(Bytes::new()), None).await.err(), true),
            ("delete", agent.change_key("k".into(), None, None).await.err(), true),
            ("submit", agent.submit(submission(None)).await.err(), true),
            ("propose", agent.propose(proposal(""), 1).await.err(), true),
            ("submit with a key", agent.submit(submission(Some("k"))).await.err(), false),
            ("propose with a key", agent.propose(proposal("k"), 1).await.err(), false),
            ("get", agent.get_key("k".into()).await.err(), false),
        ] {
            assert_eq!(error.map(|error| error.is_in_doubt()), Some(is_in_doubt), "{what}");
        }
    }
}
