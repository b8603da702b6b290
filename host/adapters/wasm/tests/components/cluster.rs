//! Tests of the interfaces of `quorate:cluster`, with an agent that is built on the SDK.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::agent::AgentDetail;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::service::ReplyFuture;
use quorate_types::swarm::{
    BroadcastReport, Gather, MemberReply, MissingMember, Recipients, SwarmLeader, SwarmMember,
    SwarmReply,
};
use quorate_types::{AgentId, Incarnation, Payload, RequestError, Time, Token, TraceId};
use quorate_wasm::builtin::testing::CLUSTER_PROBE;
use quorate_wasm::conformance::check_agent;
use quorate_wasm::{
    AgentEnv, AgentFault, AgentHost, AgentInstance, AgentLimits, AgentMessage, ClusterEnv, Grant,
    Grants, Work,
};

const TRACE: TraceId = TraceId(77);

/// A node on which the agent is `me` in incarnation 2. It records messages and gossip writes.
#[derive(Default)]
struct Node {
    messages: Mutex<Vec<AgentMessage>>,
    writes: Mutex<Vec<GossipWrite>>,
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        0
    }

    fn cluster(&self) -> Option<&dyn ClusterEnv> {
        Some(self)
    }
}

impl ClusterEnv for Node {
    fn identity(&self) -> (&str, Incarnation) {
        ("me", Incarnation(2))
    }

    fn send(&self, message: AgentMessage) -> ReplyFuture<Result<SwarmReply, RequestError>> {
        if matches!(&message.to, Recipients::Agent(name) if name == "lost") {
            let reason = RequestError::with_doubt("node n2 was lost during the call");
            return Box::pin(ready(Err(RequestError::Unavailable(reason))));
        }
        self.messages.lock().push(message);
        let agent = AgentId(1);
        let absent = |name: &str| MissingMember { agent, name: name.into(), reason: "why".into() };
        let reply =
            |name: &str, result, error| MemberReply { agent, name: name.into(), result, error };
        let report = BroadcastReport {
            delivered: 3,
            missing: vec![absent("down")],
            replies: Some(vec![
                reply("quick", Some(Payload::Inline("yes".into())), None),
                reply("broken", None, Some("it failed".into())),
            ]),
            unanswered: vec![absent("slow")],
        };
        Box::pin(ready(Ok(SwarmReply::Broadcast(Box::new(report)))))
    }

    fn swarm_members(&self, swarm: String) -> ReplyFuture<Result<Vec<SwarmMember>, RequestError>> {
        Box::pin(ready(Err(RequestError::NotFound(format!("swarm `{swarm}`")))))
    }

    /// The swarm `NAME/NUMBER` is led by that incarnation of that agent.
    fn swarm_leader(
        &self,
        swarm: String,
    ) -> ReplyFuture<Result<Option<SwarmLeader>, RequestError>> {
        Box::pin(ready(Ok(swarm.split_once('/').map(|(name, incarnation)| SwarmLeader {
            agent: AgentId(1),
            name: name.to_owned(),
            incarnation: Incarnation(incarnation.parse().unwrap()),
            token: Token(9),
            since: Time::default(),
        }))))
    }

    fn find_agents(
        &self,
        _capabilities: Vec<String>,
        _after: Option<AgentId>,
        _limit: u32,
    ) -> ReplyFuture<Result<Vec<AgentDetail>, RequestError>> {
        Box::pin(ready(Err(RequestError::Unavailable("no leader".into()))))
    }

    fn read_gossip(&self, _key: &str) -> Result<Option<GossipEntry>, RequestError> {
        Ok(None)
    }

    fn write_gossip(&self, write: GossipWrite) -> Result<GossipWritten, RequestError> {
        self.writes.lock().push(write);
        Ok(GossipWritten { siblings: 2, clock: None })
    }

    fn list_gossip(&self, _: &str, _: Option<&str>, _: usize) -> Result<GossipPage, RequestError> {
        Ok(GossipPage::default())
    }
}

async fn run(agent: &mut AgentInstance, input: &str) -> Result<String, AgentFault> {
    let capability = "cluster-probe".to_owned();
    let work = Work { capability, trace: TRACE, ..crate::agents::work(input.to_owned()) };
    let Payload::Inline(reply) = agent.handle(work).await? else { panic!("a blob") };
    Ok(String::from_utf8(reply.into()).unwrap())
}

#[test]
fn each_interface_needs_its_own_grant() {
    let host = AgentHost::new(AgentLimits::trial(), crate::shared_cache()).unwrap();
    let needed = [Grant::Swarms, Grant::Registry, Grant::Gossip];
    for withheld in needed {
        let grants = Grant::ALL.into_iter().filter(|grant| *grant != withheld).collect();
        let error = host.admit(CLUSTER_PROBE, grants).err().expect("rejected").to_string();
        assert!(error.contains(&format!("grant `{}`", withheld.name())), "{error}");
    }
    assert!(host.admit(CLUSTER_PROBE, needed.into_iter().collect()).is_ok());
}

#[tokio::test]
async fn call_that_may_have_run_is_not_unavailable() {
    let host = AgentHost::new(AgentLimits::trial(), crate::shared_cache()).unwrap();
    let component = host.admit(CLUSTER_PROBE, Grant::ALL.into_iter().collect()).unwrap();
    let mut agent = component.start(Arc::new(Node::default()), 7);

    let fault = run(&mut agent, "call lost charge").await.unwrap_err();
    assert!(matches!(&fault, AgentFault::Failed(text) if text.contains("may have run")), "{fault}");
}

#[tokio::test]
async fn requests_and_results_cross_the_sandbox_and_errors_are_faults() {
    let host = AgentHost::new(AgentLimits::trial(), crate::shared_cache()).unwrap();
    let node = Arc::new(Node::default());
    let component = host.admit(CLUSTER_PROBE, Grants::ALL).unwrap();
    let agent = &mut component.start(Arc::clone(&node) as Arc<dyn AgentEnv>, 7);

    let report = "delivered=3 missing=down replies=yes unanswered=broken,slow";
    for (command, gather) in
        [("broadcast", Gather::Nothing), ("gather", Gather::All), ("first", Gather::First(1))]
    {
        assert_eq!(run(agent, &format!("{command} team hello")).await.unwrap(), report);
        let AgentMessage { to, body, trace, .. } = node.messages.lock().pop().unwrap();
        assert_eq!(
            (to, body, trace),
            (Recipients::Swarm("team".into(), gather), "hello".into(), TRACE)
        );
    }

    let leaders = run(agent, "leader me/2\nleader me/3\nleader you/2\nleader empty").await.unwrap();
    assert_eq!(leaders, "me 9 true\nme 9 false\nyou 9 false\nnone");

    run(agent, "add k a\nflash k b\nreplace k c n1.f:3\ndelete k").await.unwrap();
    let writes = [
        GossipWrite::put("k", "a").replacing("".parse().unwrap()),
        GossipWrite::put("k", "b").last_writer_wins().ttl_ms(1),
        GossipWrite::put("k", "c").replacing("n1.f:3".parse().unwrap()),
        GossipWrite::delete("k"),
    ];
    let many = format!("find{}", " x".repeat(65));
    for (input, cause) in [
        ("replace k d yesterday", "vector clock"),
        ("members none", "`none`"),
        (&*many, "at most 64"),
    ] {
        let fault = run(agent, input).await.unwrap_err();
        assert!(matches!(&fault, AgentFault::Invalid(text) if text.contains(cause)), "{fault}");
    }
    assert_eq!(*node.writes.lock(), writes);
    assert!(matches!(run(agent, "find x").await, Err(AgentFault::Unavailable(_))));
    assert_eq!(agent.instantiations(), 1, "no error was a trap");
}

#[tokio::test]
async fn check_gives_the_agent_a_cluster_of_its_own() {
    let input = "put k a\nadd k b\nget k\nresolve k c\nget k\nput l d\nkeys \ndelete k\nget k";
    let checks = check_agent(CLUSTER_PROBE, Bytes::from_static(input.as_bytes())).await.unwrap();
    assert!(checks.iter().all(|check| check.passed), "{checks:?}");
    let found = |what| &checks.iter().find(|check| check.what == what).unwrap().found;
    for grant in ["swarms", "registry", "gossip"] {
        assert!(found("world").contains(grant), "{}", found("world"));
    }
    let reply = "written\nsiblings\na,b\nwritten\nc\nwritten\nk,l\ndeleted\nnone";
    assert_eq!(*found("work"), format!("{} bytes: {reply:?}", reply.len()));
}
