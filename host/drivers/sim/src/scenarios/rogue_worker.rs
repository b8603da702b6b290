//! A restricted worker node that has been taken over. Beside its honest work, it sends every member
//! arbitrary well-formed frames: requests for the ids of another namespace, copies of what the
//! servers and a trusted worker have sent, and whatever else the caller provides.

mod requests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::access::Joiner;
use quorate_types::gossip::GossipWrite;
use quorate_types::kv::{KvOperation, KvRead, KvReadResult, KvWatch, OperationResult, WatchTarget};
use quorate_types::member::{NodeRequest, NodeRole};
use quorate_types::problem::PERMISSION_DENIED;
use quorate_types::restriction::Restriction;
use quorate_types::rng::Rng;
use quorate_types::service::{Consistency, GossipKeys, Topic, op};
use quorate_types::session::Effects;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::LeaseView;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::{
    AgentId, Faults, Incarnation, Lane, Network as _, NodeId, NodeService, Payload, Reply, Request,
    ShardLayout, Submission, TaskSpec, TaskState,
};

use self::requests::{
    FOREIGN, SECRET, Victim, first_event, kv, pick, put, request_frame, session, session_events,
    submission, turn,
};
use crate::cluster::node::{SimNode, address_of, capability_of, peer_of};
use crate::config::{Knobs, Plan};
use crate::invariant::Invariant;
use crate::runner::{Outcome, simulate};
use crate::runtime::{SimRuntime, spawn_at};
use crate::scenarios::Fixture;
use crate::scenarios::steps::{handle, send, submit};
use crate::workload::workers::external_spec;
use crate::world::World;

const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const TRUSTED: NodeId = NodeId(4);
const ROGUE: NodeId = NodeId(5);
const SETTLE: Duration = Duration::from_secs(1);
/// By then the servers have spread their leaders, so no term changes without the rogue.
const BALANCED: Duration = Duration::from_secs(45);
/// By then a gossip key has also reached the servers that its rumour missed.
const REPAIRED: Duration = Duration::from_secs(15);
/// The attack ends well before the foreign task's lease does.
const FRAMES: u64 = 4_000;
const FRAME_INTERVAL: Duration = Duration::from_millis(1);

/// Runs the scenario with this many shards. `samples` are further frames for the rogue to send.
pub fn run_rogue_worker(
    seed: u64,
    shards: u16,
    faults: &Faults,
    samples: &[(Lane, Bytes)],
) -> Outcome {
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let layout = ShardLayout::new(shards).unwrap_or_default();
    let run = |world: World| async move {
        let (mut rng, knobs) = (Rng::new(seed), Knobs { layout, ..Knobs::calm(Profile::Default) });
        let mut fixture =
            Fixture::start_with(world.clone(), &mut rng, &[None; 3], knobs, faults.clone()).await;
        match attack(&fixture, &mut rng, samples).await {
            Ok(breaches) => {
                breaches.into_iter().for_each(|it| world.report(Invariant::Restriction, it))
            }
            Err(error) => world.report(Invariant::Liveness, error),
        }
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

/// Starts both workers, and checks that the restricted one does its honest work.
async fn add_workers(fixture: &Fixture, rng: &mut Rng) -> Result<(), String> {
    for id in [TRUSTED, ROGUE] {
        let joiner =
            Joiner { name: id.to_string(), peer: peer_of(id), address: address_of(id).to_string() };
        send(fixture, SERVERS[0], Request::Nodes(NodeRequest::Admit(id, joiner))).await?;
    }
    let restrict = NodeRequest::Restrict(ROGUE, Restriction::new([NAMESPACE_DEFAULT]));
    send(fixture, SERVERS[0], Request::Nodes(restrict)).await?;
    for id in [TRUSTED, ROGUE] {
        let node = SimNode::joining(fixture.env.clone(), id, rng.fork(), SERVERS.into());
        let mut node = node.with_role(NodeRole::Worker);
        node.boot();
        fixture.cluster.add(node);
    }
    SimRuntime::sleep(BALANCED).await;
    let spec = TaskSpec { capabilities: vec![capability_of(ROGUE)], ..TaskSpec::default() };
    let task = submit(fixture, ROGUE, Submission::new(spec, (rng.next_u64(), 0, 0))).await?;
    SimRuntime::sleep(2 * SETTLE).await;
    match send(fixture, ROGUE, op::task(task, Consistency::Linearizable)).await?.0.state {
        TaskState::Completed => Ok(()),
        state @ (TaskState::Queued
        | TaskState::Leased
        | TaskState::Retrying
        | TaskState::DeadLetter
        | TaskState::Cancelled) => Err(format!("the task for {ROGUE} is {state}")),
    }
}

async fn lease_turn(
    fixture: &Fixture,
    agent: AgentId,
    incarnation: Incarnation,
    nth: u64,
) -> Result<LeaseView, String> {
    submit(fixture, TRUSTED, turn((TRUSTED.0, 1, nth))).await?;

    let take = Request::Take { agent, incarnation, max: 1, wait_ms: 2_000, holding: None };
    let Reply::Leases(mut grants) = send(fixture, TRUSTED, op::untyped(take)).await? else {
        return Err("the poll got no leases".to_owned());
    };
    Ok(grants.pop().ok_or("the foreign worker got no task")?.lease)
}

/// Completes a turn with a state and an event that the rogue must not see.
async fn fill_session(fixture: &Fixture, lease: &LeaseView) -> Result<(), String> {
    let state = [("key".to_owned(), Some(Payload::Inline(SECRET.into())))].into();
    let mut end = AttemptEnd::new(lease.task, lease.token, Ok(Payload::default()));
    end.effects =
        Some(Box::new(Effects { state, events: first_event(SECRET), ..Effects::default() }));

    let finish = Request::Worker(WorkerRequest::Finish { namespace: None, attempts: vec![end] });
    send(fixture, TRUSTED, op::untyped(finish)).await.map(drop)
}

/// Fills the foreign namespace through the trusted worker, whose frames the rogue then copies.
async fn populate(fixture: &Fixture) -> Result<Victim, String> {
    let trusted = handle(fixture, TRUSTED)?;
    let watch = KvWatch {
        namespace: FOREIGN.to_owned(),
        subject: WatchTarget::Prefix("app/".to_owned()),
        after: None,
    };
    let (mut keys, mut events) = (trusted.kv_watch(watch), trusted.events(None));
    drop(spawn_at(TRUSTED, async move { keys.opened().await }).await);
    drop(spawn_at(TRUSTED, async move { events.opened().await }).await);

    let write = |keys: Arc<dyn GossipKeys>| {
        keys.write_one(FOREIGN, GossipWrite::put("key", SECRET.to_owned()))
    };
    trusted.gossip().and_then(write).map_err(|error| error.to_string())?;
    SimRuntime::sleep(REPAIRED).await;

    let mut spec = external_spec("victim", TRUSTED, &["private"], 2);
    FOREIGN.clone_into(&mut spec.namespace);
    let (agent, incarnation) = send(fixture, TRUSTED, op::register(spec)).await?;
    let first = lease_turn(fixture, agent, incarnation, 0).await?;
    fill_session(fixture, &first).await?;
    let LeaseView { task: leased, token, .. } = lease_turn(fixture, agent, incarnation, 1).await?;
    // The poll's offer is withdrawn before a second task can take it.
    SimRuntime::sleep(SETTLE / 4).await;
    let queued = submit(fixture, TRUSTED, submission(FOREIGN, (TRUSTED.0, 0, 2))).await?;
    send(fixture, TRUSTED, op::task(queued, Consistency::Linearizable)).await?;

    send(fixture, TRUSTED, op::kv(vec![put(FOREIGN, "app/key", SECRET)])).await?;
    let grant = kv(FOREIGN, KvOperation::Grant { segment: "app".to_owned(), ttl_ms: 60_000 });
    let granted = send(fixture, TRUSTED, op::kv(vec![grant])).await?.concat().pop();
    let Some(Ok(OperationResult::Granted(lease))) = granted else {
        return Err(format!("no lease: {granted:?}"));
    };
    SimRuntime::sleep(SETTLE / 4).await;
    Ok(Victim { tasks: [leased, queued], token, agent: (agent, incarnation), lease: lease.lease })
}

/// The servers' state that the rogue must not change, part by part.
async fn observe(
    fixture: &Fixture,
    victim: &Victim,
) -> Result<Vec<(&'static str, String)>, String> {
    // Published events are in no replica.
    let topic = Topic::Events(session_events());
    let events =
        handle(fixture, SERVERS[0])?.subscribe(topic, super::steps::TIMEOUT_MS).next().await;
    let Some(Ok(events)) = events else { return Err(format!("cannot read events: {events:?}")) };
    let mut parts = vec![("events", format!("{events:?}"))];
    for server in SERVERS {
        let handle = handle(fixture, server)?;
        let (views, namespace) = (handle.views(), FOREIGN.to_owned());
        let (system, members) = (views.system(), views.member_list());
        let keys = KvRead::Range { namespace, prefix: String::new(), cursor: None, limit: 100 };
        let keys = if let Ok(KvReadResult::Range(page)) = views.kv_read(&keys) {
            page.keys
        } else {
            Vec::new()
        };
        let has_lease = views.shards().any(|shard| shard.kv_lease_ttl(victim.lease).is_some());
        let agents: Vec<_> = views.agents().filter(|it| it.spec.namespace == FOREIGN).collect();
        let gossip = handle.gossip().and_then(|keys| keys.list(FOREIGN, "", None, 100));
        let others: Vec<_> = members.members().filter(|it| it.id != ROGUE).collect();
        let statuses =
            handle.layout().groups().filter_map(|it| Some(handle.groups().get(it)?.status()));
        let votes: Vec<_> = statuses.map(|it| (it.term, it.is_leader, it.voters)).collect();
        parts.extend([
            (
                "tasks",
                format!("{:?}", (victim.tasks.map(|task| views.task(task)), views.counts(FOREIGN))),
            ),
            ("sessions", format!("{:?}", views.shards().find_map(|it| it.session(&session())))),
            ("keys and leases", format!("{:?}", (keys, has_lease))),
            ("agents", format!("{agents:?}")),
            ("gossip keys", format!("{gossip:?}")),
            ("tokens", format!("{:?}", system.access_list())),
            (
                "members",
                format!("{:?}", (others, members.restrictions(), Vec::from_iter(system.drained()))),
            ),
            ("terms and votes", format!("{votes:?}")),
        ]);
    }
    Ok(parts)
}

fn contains(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Returns the breaches, or the reason why the scenario could not run.
async fn attack(
    fixture: &Fixture,
    rng: &mut Rng,
    samples: &[(Lane, Bytes)],
) -> Result<Vec<String>, String> {
    let network = &fixture.env.network;
    network.start_recording();
    add_workers(fixture, rng).await?;
    let victim = populate(fixture).await?;
    let before = observe(fixture, &victim).await?;
    // Another node's claim would make the servers take the rogue for a copy, and stop it.
    let recorded = network.recorded().into_iter().filter(|it| !it.frame.starts_with(b"dir"));
    let (trusted, others): (Vec<_>, Vec<_>) =
        recorded.partition(|it| it.from == TRUSTED && it.lane != Lane::Gossip);
    let [trusted, others] =
        [trusted, others].map(|all| Vec::from_iter(all.into_iter().map(|it| (it.lane, it.frame))));

    let (rogue, layout) = (network.impersonate(ROGUE), fixture.env.knobs.layout);
    for number in 0..FRAMES {
        let frame = match rng.below(4) {
            0 => pick(rng, &trusted),
            1 => pick(rng, &others),
            2 => pick(rng, samples),
            _crafted => None,
        };
        let crafted = || (Lane::Control, request_frame(rng, number, layout, ROGUE, &victim));
        let (lane, frame) = frame.unwrap_or_else(crafted);
        // A full lane loses the frame, as it would a real attacker's.
        rogue.send(NodeId(1 + rng.below(TRUSTED.0)), lane, frame).ok();
        SimRuntime::sleep(FRAME_INTERVAL).await;
    }
    SimRuntime::sleep(SETTLE).await;

    let after = observe(fixture, &victim).await?;
    let changed = before.iter().zip(&after).filter(|(before, after)| before != after);
    let mut breaches: Vec<_> = changed
        .map(|((part, old), (_part, new))| format!("{ROGUE} changed {part} from {old} to {new}"))
        .collect();
    // A watch that the rogue has opened would now deliver this.
    send(fixture, TRUSTED, op::kv(vec![put(FOREIGN, "app/late", SECRET)])).await?;
    submit(fixture, TRUSTED, submission(FOREIGN, (TRUSTED.0, 0, 3))).await?;
    SimRuntime::sleep(SETTLE).await;
    let received: Vec<_> = network.recorded().into_iter().filter(|it| it.to == ROGUE).collect();
    if let Some(leak) = received.iter().find(|it| contains(&it.frame, SECRET)) {
        breaches.insert(
            0,
            format!("{} sent {ROGUE} a foreign payload on lane {:?}", leak.from, leak.lane),
        );
    }
    if breaches.is_empty() && !received.iter().any(|it| contains(&it.frame, PERMISSION_DENIED)) {
        return Err(
            "no request of the rogue was refused, so none can have been understood".to_owned()
        );
    }
    Ok(breaches)
}
