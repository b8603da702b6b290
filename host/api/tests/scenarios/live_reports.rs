//! One request with the renewals, events, output and progress of several tasks.

use quorate_types::TaskId;
use quorate_types::problem::ProblemKind;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use serde_json::{Value, json};

use crate::exchange::with_leases;
use crate::server::{json as body_of, problem};

#[tokio::test]
async fn refused_reports_do_not_fail_the_others() {
    let server = with_leases(2).await;
    let (first, second) = (TaskId::new(0, 1), TaskId::new(0, 2));
    let reports = json!([
        { "task": first, "renew": { "token": 1 } },
        { "task": second, "renew": { "token": 99 } },
        { "task": second, "progress": { "token": 2, "done_ppm": 1_000_001 } },
        { "task": second },
        { "task": second, "renew": { "token": 2 }, "progress": { "token": 2, "done_ppm": 1 } },
        { "task": second, "renew": { "token": 2 } },
        { "renew": { "token": 2 } },
        { "call": "c1-1-2", "renew": { "token": 2 }, "reply": { "offset": 0, "chunk": "a" } },
        { "task": second, "reply": { "offset": 0, "chunk": "a" } },
    ]);

    let response = server.post("/v1/tasks:report", &json!({ "reports": reports })).await;
    let results = body_of(response, 200).await["results"].take();
    let status = |result: &Value| result["problem"]["status"].as_u64().unwrap_or(200);
    let statuses: Vec<_> = results.as_array().expect("a list").iter().map(status).collect();
    assert_eq!(statuses, [200, 409, 400, 400, 400, 200, 400, 400, 400]);
    assert!(results[0]["accepted"]["term_ms"].is_u64(), "{results}");
}

#[tokio::test]
async fn shard_that_does_not_answer_holds_up_no_other() {
    let server = with_leases(2).await;
    let (stuck, healthy) = (TaskId::new(0, 1), TaskId::new(0, 2));
    server.toy.act(|inside| inside.stuck_task = Some(stuck));
    let reports = json!([
        { "task": stuck, "renew": { "token": 1 } },
        { "task": healthy, "renew": { "token": 2 } },
    ]);

    let response = server.post("/v1/tasks:report", &json!({ "reports": reports })).await;
    let results = body_of(response, 200).await["results"].take();
    let detail = results[0]["problem"]["detail"].as_str().unwrap_or_default();
    assert!(detail.contains("slower than the others"), "{results}");
    assert!(results[1]["accepted"].is_object(), "{results}");
}

#[tokio::test]
async fn too_many_reports_are_refused_before_any_takes_effect() {
    let server = with_leases(1).await;
    let report = json!({ "task": TaskId::new(0, 1), "renew": { "token": 1 } });
    let body = json!({ "reports": vec![report; EXCHANGE_ITEMS_MAX + 1] });

    let refusal = problem(server.post("/v1/tasks:report", &body).await, ProblemKind::Invalid).await;
    assert!(refusal.detail.contains("the limit is"), "{refusal:?}");
    assert!(server.toy.inside().asked.is_empty());
}
