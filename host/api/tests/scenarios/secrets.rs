//! The value of a secret appears in no response and in no request that the log records.

use quorate_types::secret::SECRET_BYTES_MAX;
use quorate_types::{Digest, Request, cbor};

use crate::server::Server;
use crate::walks::seen;

#[tokio::test]
async fn bad_request_is_refused_without_quoting_the_value() {
    let server = Server::open().await;
    let long = "hunter2".repeat(SECRET_BYTES_MAX / 7 + 1);
    for (line, body, status) in [
        ("PUT /v1/secrets/KEY", "", 400),
        ("PUT /v1/secrets/KEY", "hunter2\0", 400),
        ("PUT /v1/secrets/KEY", &long, 413),
        ("PUT /v1/secrets/KEY=hunter2", "hunter2", 400),
        ("DELETE /v1/secrets/KEY=hunter2", "", 400),
        ("GET /v1/secrets/KEY", "", 405),
    ] {
        let response = server.send(line, &[], body).await;
        assert_eq!(response.status(), status, "{line}");
        let text = response.text().await.expect("a body");
        assert!(!text.contains("hunter2"), "{text}");
    }
    assert_eq!(seen(&server), "");
}

#[tokio::test]
async fn idempotency_key_is_bound_to_the_ciphertext() {
    let server = Server::open().await;
    server.send("PUT /v1/secrets/KEY", &[("Idempotency-Key", "k")], "hunter2").await;
    let asked = server.toy.inside().asked.clone();
    let [_encrypt, (Request::As(_actor, keyed), _)] = &asked[..] else { panic!("{asked:?}") };
    let Request::Keyed(key, write) = &**keyed else { panic!("{keyed:?}") };
    let encoded = cbor::encode(write);
    assert_eq!(key.request, Digest::of(&encoded));
    assert!(!String::from_utf8_lossy(&encoded).contains("hunter2"));
}
