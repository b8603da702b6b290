//! The liveness of external workers, and the promotion of standbys.

use quorate_types::agent::{AGENT_RETENTION_MS, AgentDetail, AgentStatus, Promote};

use super::*;
use crate::frame::Sighting;

const PEER: NodeId = NodeId(2);

fn detail(env: &mut Harness, agent: AgentId) -> AgentDetail {
    env.ask(op::agent(agent, Consistency::Linearizable))
}

fn status_after(env: &mut Harness, seconds: u32, agent: AgentId) -> AgentStatus {
    env.advance(seconds * SECOND);
    detail(env, agent).status
}

#[test]
fn silent_worker_goes_down_and_its_next_poll_revives_it() {
    let mut env = Harness::with_agents(&[]);
    let (worker, registered_at) = (env.register("echo"), env.now);
    let statuses = [1, 13, 2].map(|seconds| status_after(&mut env, seconds, worker.0));
    assert_eq!(statuses, [AgentStatus::Up, AgentStatus::Suspect, AgentStatus::Down]);
    assert_eq!(detail(&mut env, worker.0).last_seen, Some(registered_at));
    let task = env.submit("echo");
    let waits = env.explain(task).history.waits.expect("the task waits");
    assert!(waits.contains("no live agent"), "{waits}");

    let poll = env.take(worker, 0);
    assert_eq!(env.leases(poll)[0].lease.incarnation, worker.1);
    let revived = detail(&mut env, worker.0);
    assert_eq!((revived.status, revived.last_seen), (AgentStatus::Up, Some(env.now)));
}

#[test]
fn heartbeat_revives_a_worker() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register("echo");
    assert_eq!(status_after(&mut env, 16, agent), AgentStatus::Down);
    env.reply(Request::Heartbeat(agent, incarnation, None));
    assert_eq!(status_after(&mut env, 1, agent), AgentStatus::Up);
}

#[test]
fn open_poll_or_live_lease_keeps_a_worker_from_going_down() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register_as("polls", &["a"], None);
    let request = Request::Take { agent, incarnation, max: 1, wait_ms: 60_000, holding: None };
    env.feed(Input::Request { id: ApiRequestId(u64::MAX), request, timeout: 70 * SECOND });
    let holder = env.register_as("holds", &["b"], None);
    let timeouts = Timeouts { heartbeat_ms: Some(50_000), ..Timeouts::default() };
    env.submit_spec(TaskSpec { timeouts, ..task("b") });
    env.take(holder, 0);
    assert_eq!(status_after(&mut env, 49, agent), AgentStatus::Up);
    assert_eq!(detail(&mut env, holder.0).status, AgentStatus::Suspect);
    assert_eq!(status_after(&mut env, 2, holder.0), AgentStatus::Down, "its lease has expired");
}

#[test]
fn contacts_are_shared_between_nodes() {
    let mut env = Harness::with_agents(&[]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    let (agent, incarnation) = env.register("echo");
    env.advance(SECOND);
    let is_report =
        |frame: &ControlFrame| matches!(frame, ControlFrame::Seen(all) if all[0].agent == agent);
    assert!(env.take_frames().iter().any(is_report));
    for _poll in 0..4 {
        env.advance(10 * SECOND);
        let sighting = Sighting { agent, incarnation, ago_ms: 0, at: env.now, is_paused: false };
        env.control(PEER, &ControlFrame::Seen(vec![sighting]));
        let seen = detail(&mut env, agent);
        assert_eq!((seen.status, seen.last_seen), (AgentStatus::Up, Some(sighting.at)));
    }
}

#[test]
fn record_is_removed_after_a_day() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    env.advance(20 * SECOND);
    env.now += Duration::from_millis(AGENT_RETENTION_MS - 60_000);
    assert_eq!(status_after(&mut env, 5, worker.0), AgentStatus::Down);
    env.advance(60 * SECOND);
    let poll = env.take(worker, 0);
    assert!(matches!(env.response(poll), Some(Err(RequestError::NotFound(_)))));
}

#[test]
fn standby_takes_over_from_a_silent_worker() {
    let mut env = Harness::with_agents(&[]);
    let primary = env.register_as("primary", &["echo"], None);
    let standby = env.register_as("standby", &["echo"], Some("primary"));
    let task = env.submit("echo");
    for _poll in 0..3 {
        let poll = env.take(standby, 4_000);
        env.advance(4 * SECOND);
        assert_eq!(env.leases(poll), [], "a standby gets no work");
    }
    let poll = env.take(standby, 4_000);
    env.advance(4 * SECOND);
    assert_eq!(env.leases(poll)[0].lease.task, task);
    let is_promotion = |event: &&ClusterEventKind| matches!(event, ClusterEventKind::AgentPromoted { agent, replaces, .. } if (*agent, *replaces) == (standby.0, primary.0));
    assert_eq!(env.cluster_events.iter().filter(is_promotion).count(), 1);

    let fenced = env.take(primary, 0);
    assert!(matches!(env.response(fenced), Some(Err(RequestError::Conflict(_)))));
    assert_eq!(env.register_as("primary", &["echo"], None).0, primary.0);
    assert_eq!(detail(&mut env, primary.0).status, AgentStatus::Standby);
}

#[test]
fn promotion_fails_the_open_poll_of_the_old_primary() {
    let mut env = Harness::with_agents(&[]);
    let primary = env.register_as("primary", &["echo"], None);
    let standby = env.register_as("standby", &["echo"], Some("primary"));
    let poll = env.take(primary, 4_000);
    env.reply(Request::Promote(Promote::Standby(standby.0), "requested".to_owned()));
    assert!(matches!(env.response(poll), Some(Err(RequestError::Conflict(_)))));
}

#[test]
fn hosted_standby_takes_over_work_and_keys() {
    let mut env = Harness::with_members(&[("default", "echo"), ("default", "spare")], &[NODE]);
    env.kernel.state.config.agents[1].standby_for = Some("echo-agent".to_owned());
    env.lead(true);
    let task = env.submit("echo");
    env.advance(SECOND);
    let (primary, standby) = (AgentId(1), AgentId(2));
    assert_eq!(detail(&mut env, standby).status, AgentStatus::Standby);
    assert_eq!(env.ledger().task(task).map(|view| view.attempts), Some(1), "the primary runs on");

    env.reply(Request::Promote(Promote::Standby(standby), "requested".to_owned()));
    let [(_work, order)] = &env.work[..] else { panic!("one attempt runs: {:?}", env.work) };
    assert_eq!((order.agent, order.task), (1, Some(task)));
    assert_eq!(order.role, Some((standby, "echo".to_owned())), "the primary's keys");
    let returned = detail(&mut env, primary);
    assert_eq!(
        (returned.status, returned.agent.incarnation),
        (AgentStatus::Standby, Incarnation(2))
    );
}
