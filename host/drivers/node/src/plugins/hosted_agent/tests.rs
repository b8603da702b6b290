//! Tests of hosted agents: instance pool limits, grants and isolation.

use std::collections::BTreeSet;

use quorate_kernel::WorkOrder;
use quorate_types::plugin::{Publisher, PublisherKey};
use quorate_types::{Payload, TraceId};

use super::*;

fn section(name: &str, slots: u32) -> AgentSection {
    let text = format!("name = \"{name}\"\nplugin = \"code-indexer\"\nslots = {slots}");
    toml::from_str(&text).expect("an agent's section")
}

struct Fixture {
    services: AgentServices,
    trust_policy: TrustPolicy,
}

impl Fixture {
    fn new() -> Self {
        let hosts = AgentHosts::new(usize::MAX, None, None).expect("engines");
        let hosts = Arc::new(hosts);
        let shared_env = Arc::new(SharedEnv::new(None));
        let rules = NodeRules::new(&Default::default());
        // The built-in agents import no file system, so the directory is never created.
        let files = FileStore::new(tempfile::tempdir().expect("a folder").path().to_owned(), 0);
        let logs = AgentLogs::default();
        Self {
            services: AgentServices { hosts, shared_env, logs, files, rules },
            trust_policy: TrustPolicy::new(true),
        }
    }

    fn agent(&self, slots: u32, others: &[Arc<HostedAgent>]) -> Result<Arc<HostedAgent>, String> {
        let section = section("indexer", slots);
        HostedAgent::new(&section, &self.services, &self.trust_policy, others).map(Arc::new)
    }
}

fn own(agent: &HostedAgent) -> Arc<AgentComponent> {
    agent.own.clone().expect("a configured component")
}

fn order() -> WorkOrder {
    WorkOrder {
        role: None,
        http: None,
        session: None,
        state: None,
        lease: None,
        agent: 0,
        version: Digest::default(),
        incarnation: Incarnation(1),
        task: None,
        token: None,
        id: "1".to_owned(),
        attempt: 1,
        capability: "code-index".to_owned(),
        content_type: String::new(),
        input: Payload::default(),
        trace: TraceId(1),
        parent: None,
        start_within: None,
    }
}

#[test]
fn passthrough_needs_an_http_handler() {
    let Fixture { services, trust_policy } = Fixture::new();
    let section = AgentSection { passthrough: true, ..section("indexer", 1) };
    let error = HostedAgent::new(&section, &services, &trust_policy, &[]).err().expect("refused");
    assert!(error.contains("`passthrough` needs a `wasi:http` handler"), "{error}");
}

#[test]
fn slots_of_one_class_must_fit_its_pool() {
    let fixture = Fixture::new();
    let alone = fixture.agent(2_000, &[]).err().expect("too many");
    assert!(alone.contains("2000 slots") && alone.contains("1092 instances"), "{alone}");
    let first = fixture.agent(1_000, &[]).expect("the slots fit");
    let second = fixture.agent(100, &[first]).err().expect("too many together");
    assert!(second.contains("100 slots") && second.contains("other agents have 1000"), "{second}");
}

#[test]
fn signed_agent_is_limited_to_manifest_grants() {
    let fixture = Fixture { trust_policy: TrustPolicy::new(false), ..Fixture::new() };
    let dir = tempfile::tempdir().expect("a folder");
    let component = builtin::find("code-indexer").expect("built in").bytes;
    let signed_with = |grants: &[&str]| {
        let manifest = Manifest {
            name: "code-indexer".to_owned(),
            version: "1.0.0".parse().expect("a version"),
            world: "agent".to_owned(),
            grants: grants.iter().map(|grant| (*grant).to_owned()).collect(),
            publisher: PublisherKey::new([0; 32]),
        };
        let file = dir.path().join("indexer.wasm");
        std::fs::write(&file, quorate_signing::sign_plugin(component, manifest, &[5; 32]))
            .expect("writable");
        let section = AgentSection { plugin: file.display().to_string(), ..section("indexer", 1) };
        HostedAgent::new(&section, &fixture.services, &fixture.trust_policy, &[])
    };
    let refused = signed_with(&[]).err().expect("an import is not granted");
    assert!(refused.contains("which it was not granted"), "{refused}");
    let all = ["log", "clock", "random", "blobs", "keys", "calls", "output", "http"];
    let agent = signed_with(&all).unwrap_or_else(|reason| panic!("{reason}"));

    // No other publisher can take over the name, and so the keys, while this one is trusted.
    let SignatureStatus::Signed(own) = &agent.signature else { panic!("it is signed") };
    let publisher =
        Publisher { key: own.publisher, name: "acme".to_owned(), grants: BTreeSet::new() };
    let trusting = Trust { publishers: vec![publisher], ..Trust::default() };
    let other = PluginOrigin { publisher: PublisherKey::new([9; 32]), ..own.origin() };
    assert_eq!(agent.check_owner(&own.origin(), &trusting), Ok(()));
    assert!(agent.check_owner(&other, &trusting).is_err());
    assert_eq!(agent.check_owner(&other, &Trust::default()), Ok(()));
}

#[tokio::test]
async fn full_pool_evicts_idle_instances_without_crash() {
    let fixture = Fixture::new();
    let all = [1, 1].map(|slots| fixture.agent(slots, &[]).expect("hosted"));
    let [first, second] = &all;
    let mut every = Vec::new();
    let full = loop {
        let mut instance = first.instantiate(&own(first), None, Incarnation(1));
        match instance.ready(READY_TIMEOUT_MS).await {
            Ok(()) => every.push(instance),
            Err(fault) => break fault,
        }
    };
    assert_eq!(full, AgentFault::Full);

    let updates = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&updates);
    let listener: Listener = Arc::new(move |update| {
        recorded.lock().push(update);
        Ok(())
    });
    let evict = |component: &AgentComponent| evict_idle(&all, component);
    let work =
        || second.work(own(second), order(), Arc::clone(&listener), ReadPosition::default(), evict);
    let refused = fault_of(&work().await.expect_err("the pool is full"));
    assert!(refused.overloaded && refused.retry_after.is_some(), "{refused:?}");
    assert!(!refused.crashed, "{refused:?}");
    assert!(updates.lock().is_empty(), "the work has not started");

    first.idle().instances.extend(every.pop());
    let answer = work().await.expect_err("the input is empty");
    assert!(matches!(answer, AgentFault::Invalid(_)), "{answer}");
    assert_eq!(*updates.lock(), [AgentUpdate::Started]);
    assert!(first.idle().instances.is_empty(), "the idle instance was evicted");
}

#[tokio::test]
async fn isolated_agent_reuses_no_instance() {
    let fixture = Fixture::new();
    for fresh in [false, true] {
        let section = AgentSection { fresh, ..section("indexer", 1) };
        let agent = HostedAgent::new(&section, &fixture.services, &fixture.trust_policy, &[]);
        let all = [agent.expect("the slots fit")];
        let listener: Listener = Arc::new(|_update| Ok(()));
        let ended = all[0]
            .work(own(&all[0]), order(), listener, ReadPosition::default(), |_pool| false)
            .await;
        assert!(matches!(ended, Err(AgentFault::Invalid(_))), "there is nothing to index");
        assert_eq!(all[0].idle().instances.len(), usize::from(!fresh));
    }
}

#[tokio::test]
async fn work_that_gets_no_slot_in_time_never_starts() {
    let agent = Fixture::new().agent(1, &[]).expect("hosted");
    let _taken = agent.free.acquire().await.expect("open");
    let order = WorkOrder { start_within: Some(Duration::from_millis(1)), ..order() };
    let listener: Listener = Arc::new(|update| panic!("{update:?}"));
    let ended =
        agent.work(own(&agent), order, listener, ReadPosition::default(), |_pool| false).await;
    let fault = fault_of(&ended.expect_err("the slot stays taken"));
    assert!(fault.overloaded && fault.retry_after.is_some() && !fault.crashed, "{fault:?}");
}
