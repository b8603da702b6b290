//! The routes for agent status, dead letters, the failure slot and cluster events.

use quorate_types::problem::ProblemKind;
use quorate_types::{Request, TaskState};
use serde_json::json;

use crate::server::{Server, SseReader, json as body_of, problem};

#[tokio::test]
async fn agent_has_a_status_alone_and_in_lists() {
    let server = Server::open().await;
    server.register("w", &["a"], 1).await;
    for agent in
        [server.get("/v1/agents/a1").await, server.get("/v1/agents").await["agents"][0].take()]
    {
        assert_eq!((&agent["status"], &agent["last_seen"]), (&json!("up"), &json!(1000)));
        assert_eq!(agent["spec"]["name"], "w");
    }
    problem(server.send("GET /v1/agents/a2", &[], "").await, ProblemKind::NotFound).await;
}

#[tokio::test]
async fn removal_by_filter_covers_every_page_once_per_key() {
    let server = Server::open().await;
    body_of(server.post("/v1/tasks", &json!({ "tasks": [{}, {}, {}, {}] })).await, 200).await;
    let cancel = |count| {
        let mut inside = server.toy.inside();
        inside.tasks.values_mut().take(count).for_each(|task| task.state = TaskState::Cancelled);
    };
    problem(server.send("POST /v1/tasks:remove", &[], "").await, ProblemKind::Invalid).await;
    for cancelled in [3, 1] {
        cancel(cancelled);
        let key = [("idempotency-key", "k")];
        let removed = server.send("POST /v1/tasks:remove?state=cancelled", &key, "").await;
        assert_eq!(body_of(removed, 200).await, json!({ "count": 3, "skipped": 0 }));
        assert_eq!(server.toy.inside().tasks.len(), 1);
    }
}

#[tokio::test]
async fn policy_routes_honour_the_slot() {
    let server = Server::open().await;
    assert_eq!(server.get("/v1/policies/failure/decisions").await, json!({ "decisions": [] }));
    for (slot, expected) in [("failure", Request::FailureTrial), ("balancer", Request::CanaryStats)]
    {
        server.send(&format!("GET /v1/policies/{slot}/trial"), &[], "").await;
        assert_eq!(server.toy.inside().asked.pop().map(|(request, _)| request), Some(expected));
    }
    for route in ["trial", "decisions"] {
        let unknown = server.send(&format!("GET /v1/policies/failur/{route}"), &[], "").await;
        assert!(problem(unknown, ProblemKind::NotFound).await.next.contains("`failure`"));
        let agent = server.send(&format!("GET /v1/policies/agent%2Fa/{route}"), &[], "").await;
        problem(agent, ProblemKind::Invalid).await;
    }
}

#[tokio::test]
async fn cluster_events_resume_after_an_id() {
    let server = Server::open().await;
    let mut all = SseReader::of(server.send("GET /v1/cluster/events", &[], "").await);
    let (id, event, data) = all.next().await.expect("the first");
    assert_eq!((event.as_str(), &data["node"]), ("node-down", &json!(2)));
    let rest = server.send("GET /v1/cluster/events", &[("last-event-id", &id)], "").await;
    assert_eq!(SseReader::of(rest).next().await.expect("the second").2["node"], 3);
    let live = server.send("GET /v1/cluster/events?after=now", &[], "").await;
    assert_eq!(SseReader::of(live).next().await, None);
}
