//! Every error has its own status code and suggests a next step.

use quorate_types::RequestError;
use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, problem};

fn all() -> Vec<(RequestError, u16, ProblemKind)> {
    let text = || "why".to_owned();
    vec![
        (RequestError::Invalid(text()), 400, ProblemKind::Invalid),
        (RequestError::Denied(text()), 403, ProblemKind::Denied),
        (RequestError::NotFound(text()), 404, ProblemKind::NotFound),
        (RequestError::Conflict(text()), 409, ProblemKind::Conflict),
        (RequestError::Compacted(text()), 410, ProblemKind::Compacted),
        (
            RequestError::TooLarge { what: text(), got: 70_000, limit: 65_536 },
            413,
            ProblemKind::TooLarge,
        ),
        (RequestError::Busy { what: text(), retry_after_ms: 1_200 }, 429, ProblemKind::Busy),
        (RequestError::Agent(text()), 502, ProblemKind::Agent),
        (RequestError::Unavailable(text()), 503, ProblemKind::Unavailable),
        (RequestError::Timeout(text()), 504, ProblemKind::Timeout),
        (RequestError::Full { what: text(), next: text() }, 507, ProblemKind::Full),
    ]
}

#[tokio::test]
async fn each_error_has_its_own_status() {
    let server = Server::open().await;
    for (refusal, status, kind) in all() {
        server.toy.refuse(refusal.clone());
        let answer = server.auth(Method::GET, "/v1/members").send().await.expect("response");
        assert_eq!(answer.status(), status, "{refusal}");
        let retry_after = answer.headers().get("retry-after").cloned();
        let error = problem(answer, kind).await;
        assert_eq!(error.detail, refusal.to_string());
        match refusal {
            RequestError::Busy { retry_after_ms, .. } => {
                assert_eq!(error.retry_after_ms, Some(retry_after_ms));
                assert_eq!(retry_after.expect("a header"), "2", "whole seconds, rounded up");
            }
            RequestError::TooLarge { limit, .. } => {
                assert_eq!(error.limit_bytes, Some(limit));
                assert!(error.detail.contains("the limit is 65536"), "{}", error.detail);
            }
            RequestError::Unavailable(_) => assert_eq!(retry_after.expect("a header"), "1"),
            RequestError::Invalid(_)
            | RequestError::NotFound(_)
            | RequestError::Conflict(_)
            | RequestError::Timeout(_)
            | RequestError::Agent(_)
            | RequestError::Full { .. }
            | RequestError::Across(_)
            | RequestError::Denied(_)
            | RequestError::Compacted(_) => assert_eq!(retry_after, None, "{refusal}"),
        }
    }
}

#[tokio::test]
async fn misspelling_gets_suggestion() {
    let server = Server::open().await;
    let body = json!({ "capabilities": ["echo"], "retry": { "attempt_max": 3 } });
    let refused = problem(server.post("/v1/tasks", &body).await, ProblemKind::Invalid).await;
    assert_eq!(refused.detail, "unknown field `attempt_max` in `retry`");
    assert!(refused.next.starts_with("did you mean `attempts_max`?"), "{}", refused.next);
    for (path, next) in [
        ("/v1/tasks?stat=queued", "did you mean `state`?"),
        ("/v1/tasks?state=complete", "did you mean `completed`?"),
        ("/v1/tasks?consistency=eventual", "use `linearizable`"),
        ("/v1/tasks?limit=0", "set limit to 1 to 1000"),
        ("/v1/decisions?limit=0", "set limit to at least 1"),
        ("/v1/tasks?limit=5&limit=6", "pass it once"),
        ("/v1/tasks/t12", "correct it"),
    ] {
        let answer = server.auth(Method::GET, path).send().await.expect("response");
        let refused = problem(answer, ProblemKind::Invalid).await;
        assert!(refused.next.starts_with(next), "{path}: {}", refused.next);
    }
}

#[tokio::test]
async fn deadline_is_forwarded_and_bounded() {
    let server = Server::open().await;
    let ask = |deadline: &str| {
        let request = server.auth(Method::GET, "/v1/members");
        request.header("quorate-deadline-ms", deadline).send()
    };
    assert_eq!(ask("1234").await.expect("response").status(), 200);
    assert_eq!(server.toy.inside().asked.last().map(|(_, deadline)| *deadline), Some(1234));
    for nonsense in ["0", "300001", "soon"] {
        problem(ask(nonsense).await.expect("response"), ProblemKind::Invalid).await;
    }
}
