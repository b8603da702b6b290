//! ETags and conditional requests on keys and blobs.

use quorate_types::problem::ProblemKind;
use reqwest::Response;

use crate::server::{Server, json, problem};

const MATCH: &str = "if-match";
const NONE_MATCH: &str = "if-none-match";

fn etag(response: &Response) -> String {
    response.headers()["etag"].to_str().expect("text").to_owned()
}

#[tokio::test]
async fn reads_compare_tags_strongly_or_weakly() {
    let server = Server::open().await;
    let key = server.send("PUT /v1/kv/a/k", &[], "v").await;
    let blob = server.send("PUT /v1/blobs", &[], "v").await;
    let location = blob.headers()["location"].to_str().expect("text");
    for (path, tag) in [("/v1/kv/a/k", etag(&key)), (location, etag(&blob))] {
        let (weak, list) = (format!("W/{tag}"), format!("\"x,y\", {tag}"));
        for (headers, status) in [
            (&[][..], 200),
            (&[(NONE_MATCH, tag.as_str())], 304),
            (&[(NONE_MATCH, weak.as_str())], 304),
            (&[(NONE_MATCH, list.as_str())], 304),
            (&[(NONE_MATCH, "\"x\""), (NONE_MATCH, tag.as_str())], 304),
            (&[(NONE_MATCH, "\"x\"")], 200),
            (&[(MATCH, list.as_str())], 200),
            (&[(MATCH, tag.trim_matches('"'))], 200),
            (&[(MATCH, weak.as_str())], 412),
            (&[(MATCH, "\"x\""), (NONE_MATCH, tag.as_str())], 412),
        ] {
            for method in ["GET", "HEAD"] {
                let response = server.send(&format!("{method} {path}"), headers, "").await;
                assert_eq!(response.status(), status, "{method} {path} {headers:?}");
                assert!(status == 412 || etag(&response) == tag, "{method} {path} {headers:?}");
            }
        }
    }
    let untagged = server.send("GET /v1/members", &[(NONE_MATCH, "\"x\"")], "").await;
    assert_eq!(untagged.status(), 200, "no tag matches a response that has none");
    let absent = server.send("GET /v1/kv/a/absent", &[(MATCH, "*")], "").await;
    problem(absent, ProblemKind::NotFound).await;
}

#[tokio::test]
async fn write_happens_only_if_its_preconditions_hold() {
    let server = Server::open().await;
    // OLD and NOW stand for the key's previous and current tags.
    for (exists, headers, holds) in [
        (false, &[(NONE_MATCH, "*")][..], true),
        (false, &[(NONE_MATCH, "OLD")], true),
        (false, &[(MATCH, "*")], false),
        (false, &[(MATCH, "NOW")], false),
        (true, &[(NONE_MATCH, "*")], false),
        (true, &[(NONE_MATCH, "OLD")], true),
        (true, &[(NONE_MATCH, "OLD, W/NOW")], false),
        (true, &[(MATCH, "*")], true),
        (true, &[(MATCH, "NOW")], true),
        (true, &[(MATCH, "OLD")], false),
        (true, &[(MATCH, "W/NOW")], false),
        (true, &[(MATCH, "OLD, \"x\", NOW, NOW")], true),
        (true, &[(MATCH, "NOW"), (NONE_MATCH, "OLD")], true),
        (true, &[(MATCH, "NOW"), (NONE_MATCH, "NOW")], false),
        (true, &[(MATCH, "*"), (NONE_MATCH, "NOW")], false),
        (true, &[(MATCH, "NOW"), (NONE_MATCH, "*")], false),
    ] {
        for (line, value, after) in
            [("PUT /v1/kv/a/k", "new", Some("new")), ("DELETE /v1/kv/a/k", "", None)]
        {
            let old = etag(&server.send("PUT /v1/kv/a/k", &[], "old").await);
            let now = etag(&server.send("PUT /v1/kv/a/k", &[], "now").await);
            if !exists {
                server.send("DELETE /v1/kv/a/k", &[], "").await;
            }
            let fill = |text: &str| text.replace("OLD", &old).replace("NOW", &now);
            let filled: Vec<_> = headers.iter().map(|(name, text)| (*name, fill(text))).collect();
            let filled: Vec<_> = filled.iter().map(|(name, text)| (*name, text.as_str())).collect();
            let status = server.send(line, &filled, value).await.status();
            assert_eq!(status, if holds { 200 } else { 412 }, "{line} {headers:?}");
            let stored = server.send("GET /v1/kv/a/k", &[], "").await;
            let stored: serde_json::Value = stored.json().await.expect("JSON");
            let expected = if holds { after } else { exists.then_some("now") };
            assert_eq!(stored["value"]["text"].as_str(), expected, "{line} {headers:?}");
        }
    }
}

#[tokio::test]
async fn one_of_several_writers_with_the_same_tag_wins() {
    let server = Server::open().await;
    let tag = etag(&server.send("PUT /v1/kv/a/k", &[], "0").await);
    let headers = [(MATCH, tag.as_str())];
    let writes = (0..8).map(|_| server.send("PUT /v1/kv/a/k", &headers, "1"));
    let responses = futures::future::join_all(writes).await;
    assert_eq!(responses.iter().filter(|response| response.status() == 200).count(), 1);
    assert_eq!(server.get("/v1/kv/a/k").await["version"], 2);
}

#[tokio::test]
async fn repeated_conditional_write_gets_its_first_answer() {
    let server = Server::open().await;
    for (line, status) in [("PUT /v1/kv/a/k", 200), ("PUT /v1/blobs", 201)] {
        let headers = [(NONE_MATCH, "*"), ("idempotency-key", line)];
        let first = json(server.send(line, &headers, "v").await, status).await;
        assert_eq!(json(server.send(line, &headers, "v").await, status).await, first);
        assert_eq!(server.send(line, &headers, "other").await.status(), 409, "{line}");
        assert_eq!(server.send(line, &headers[..1], "v").await.status(), 412, "{line}");
    }
}
