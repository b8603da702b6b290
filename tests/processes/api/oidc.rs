//! JWTs of a mock OpenID issuer, at a server and at a worker node.

use std::fs;
use std::sync::Arc;

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use parking_lot::Mutex;
use quorate_types::stream_protocol::PROTOCOL;
use reqwest::{RequestBuilder, Response, Upgraded};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::harness::{
    TIMEOUT, TestCluster, assert_mentions, create_cluster_with_workers, http, log_lines_with,
    quorate, until_async, worker, write_file,
};

const RULES: &str = "
[[oidc.rules]]
value = 'platform'
role = 'admin'

[[oidc.rules]]
value = 'ci'
role = 'worker'
namespaces = ['builds']
";

struct MockIssuer {
    url: String,
    keys: [EncodingKey; 2],
    /// Without a key, the issuer closes each connection unanswered.
    published: Arc<Mutex<Option<Jwk>>>,
}

impl MockIssuer {
    async fn start() -> Self {
        Self::requiring("").await
    }

    /// An issuer that answers 403 to a request without this text in its head.
    async fn requiring(header: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let published = Arc::default();
        tokio::spawn(serve(listener, url.clone(), header, Arc::clone(&published)));

        let keys = std::array::from_fn(|_index| {
            let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
            EncodingKey::from_ec_der(&pair.serialize_der())
        });
        Self { url, keys, published }
    }

    fn publish(&self, key: usize) {
        let mut jwk = Jwk::from_encoding_key(&self.keys[key], Algorithm::ES256).expect("a key");
        jwk.common.key_id = Some(key.to_string());
        *self.published.lock() = Some(jwk);
    }

    /// An administrator's token, with `changes` to its claims.
    fn mint(&self, key: usize, changes: &Value) -> String {
        let mut claims = json!({ "iss": self.url, "aud": "quorate", "sub": "ada" });
        claims["groups"] = json!(["platform"]);
        claims["exp"] = json!(get_current_timestamp() + 3_600);
        for (name, value) in changes.as_object().expect("an object") {
            claims[name] = value.clone();
        }
        claims.as_object_mut().expect("an object").retain(|_name, value| !value.is_null());

        let header = Header { kid: Some(key.to_string()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, &claims, &self.keys[key]).expect("a token")
    }
}

async fn serve(
    listener: TcpListener,
    url: String,
    header: &str,
    published: Arc<Mutex<Option<Jwk>>>,
) {
    while let Ok((socket, _peer)) = listener.accept().await {
        let Some(key) = published.lock().clone() else { continue };
        let mut socket = BufReader::new(socket);
        let mut head = String::new();
        while socket.read_line(&mut head).await.is_ok_and(|count| count > "\r\n".len()) {}

        if !head.contains(header) {
            socket.write_all(b"HTTP/1.0 403 Forbidden\r\n\r\n").await.ok();
            continue;
        }
        let body = match head.split(' ').nth(1) {
            Some("/.well-known/openid-configuration") => {
                json!({ "issuer": url, "jwks_uri": format!("{url}/keys") })
            }
            Some("/keys") => json!({ "keys": [key] }),
            _ => continue,
        };
        socket.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await.ok();
    }
}

fn get(node: &str, path: &str, token: &str) -> RequestBuilder {
    http().get(format!("{node}{path}")).bearer_auth(token)
}

async fn status(node: &str, token: &str) -> u16 {
    get(node, "/v1/whoami", token).send().await.expect("a response").status().as_u16()
}

struct Streams {
    events: Response,
    native: Upgraded,
}

impl Streams {
    async fn open(node: &str, token: &str) -> Option<Self> {
        let events = get(node, "/v1/events", token).send().await.ok()?.error_for_status().ok()?;
        let upgrade = get(node, "/v1/stream", token).header("connection", "upgrade");
        let native = upgrade.header("upgrade", PROTOCOL).send().await.ok()?.upgrade().await.ok()?;
        Some(Self { events, native })
    }

    async fn assert_end(mut self) {
        let events = timeout(TIMEOUT, self.events.text()).await.expect("an end").expect("events");
        let (_earlier, problem) = events.split_once("event: problem\ndata: ").expect(&events);
        assert_eq!(serde_json::from_str::<Value>(problem).expect("JSON")["status"], 401);

        let mut frames = Vec::new();
        let closed = timeout(TIMEOUT, self.native.read_to_end(&mut frames)).await;
        closed.expect("an end").expect("a clean close");
    }
}

/// Starts a server and a worker node, with these tables in their configs.
async fn launch(tables: &str) -> TestCluster {
    TestCluster::launch(|dir| {
        let cluster = create_cluster_with_workers(dir, 1, &[worker(&[], Vec::new())]);
        for folder in fs::read_dir(cluster.dir()).expect("a directory").flatten() {
            let file = folder.path().join("node.toml");
            if let Ok(config) = fs::read_to_string(&file) {
                fs::write(file, format!("{config}\n{tables}")).expect("writable");
            }
        }
        cluster
    })
    .await
}

fn table_of(issuer: &MockIssuer, settings: &str) -> String {
    format!("[oidc]\nissuer = '{}'\naudience = 'quorate'\n{settings}\n{RULES}", issuer.url)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn nodes_accept_jwts_through_an_outage_and_a_key_rotation() {
    let issuer = MockIssuer::start().await;
    let env = launch(&table_of(&issuer, "")).await;
    let nodes = env.urls();
    assert_eq!(nodes.len(), 2);
    let admin = issuer.mint(0, &json!({}));

    // The nodes have started without the issuer.
    for node in &nodes {
        assert_eq!(status(node, &admin).await, 503);
        assert_eq!(status(node, env.token()).await, 200);
        assert_bad_tokens_get_401(&issuer, node).await;
    }

    issuer.publish(0);
    for node in &nodes {
        until_async("the keys", async || (status(node, &admin).await == 200).then_some(())).await;
        assert_bad_tokens_get_401(&issuer, node).await;
        assert_claim_sets_the_rights(&issuer, node);
    }

    let (code, output) = quorate("token create other --role viewer", &nodes[1..], &admin);
    assert_eq!(code, Some(0), "{output}");
    env.exits("audit ls", 0, &["oidc:ada"]);
    let trail = log_lines_with(env.log_file(1), "audit");
    assert_eq!(trail.last().expect("a line")["fields"]["actor"], "oidc:ada");

    let node = &nodes[1];
    let brief = || issuer.mint(0, &json!({ "exp": get_current_timestamp() + 2 }));
    until_async("streams", async || Streams::open(node, &brief()).await).await.assert_end().await;

    // The first token of a new key works, and the old key's tokens end.
    let streams = Streams::open(node, &admin).await.expect("streams");
    issuer.publish(1);
    assert_eq!(status(node, &issuer.mint(1, &json!({}))).await, 200);
    streams.assert_end().await;
    assert_eq!(status(node, &admin).await, 401);

    // The server has not seen the new key, and is the first to get a ticket that rests on it.
    let session = "/v1/sessions/chat/ada";
    let request = http().post(format!("{node}{session}/tickets")).json(&json!({"allow": ["send"]}));
    let issued = request.bearer_auth(issuer.mint(1, &json!({}))).send().await.expect("an answer");
    let issued: Value = issued.json().await.expect("JSON");
    let send = http().post(format!("{}{session}/turns", nodes[0])).json(&json!({"input": "hi"}));
    let sent = send.bearer_auth(issued["token"].as_str().expect("a ticket")).send().await;
    assert!(sent.expect("an answer").status().is_success());
}

async fn assert_bad_tokens_get_401(issuer: &MockIssuer, node: &str) {
    let valid = issuer.mint(0, &json!({}));
    let claims = valid.split('.').nth(1).expect("claims");
    for (fault, token) in [
        ("expired", issuer.mint(0, &json!({ "exp": get_current_timestamp() - 10 }))),
        ("issuer", issuer.mint(0, &json!({ "iss": format!("{}/other", issuer.url) }))),
        ("audience", issuer.mint(0, &json!({ "aud": "other" }))),
        ("algorithm none", format!("eyJhbGciOiJub25lIn0.{claims}.")),
        ("algorithm HS256", format!("eyJhbGciOiJIUzI1NiJ9.{claims}.AAAA")),
    ] {
        assert_eq!(status(node, &token).await, 401, "{fault}");
    }
}

fn assert_claim_sets_the_rights(issuer: &MockIssuer, node: &str) {
    for (group, command, expected) in [
        ("ci", "kv put a b -n builds", 0),
        ("ci", "kv put a b -n other", 5),
        ("ci", "secret rm a -n builds", 5),
        ("guests", "kv get a -n builds", 5),
    ] {
        let token = issuer.mint(0, &json!({ "groups": [group] }));
        let (code, output) = quorate(command, &[node.to_owned()], &token);
        assert_eq!(code, Some(expected), "{group}: {command}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn issuer_that_refuses_discovery_is_named_until_its_credential_is_right() {
    let issuer = MockIssuer::requiring("authorization: Bearer current\r\n").await;
    issuer.publish(0);
    let dir = tempfile::tempdir().expect("a directory");
    let file = write_file(dir.path(), "token", b"outdated");
    let env = launch(&table_of(&issuer, &format!("token_file = '{file}'"))).await;
    let token = issuer.mint(0, &json!({}));

    let refusal = get(&env.targets[0], "/v1/whoami", &token).send().await.expect("a response");
    assert_eq!(refusal.status(), 503);
    assert_mentions(
        &refusal.text().await.expect("a body"),
        &["OpenID issuer unavailable", &issuer.url],
    );

    let doctor_with = async |findings: usize| {
        let (code, report) = env.try_run("doctor -o json");
        (report.matches("issuer-unavailable").count() == findings).then_some((code, report))
    };
    let (code, report) =
        until_async("a finding for each node", async || doctor_with(2).await).await;
    assert_ne!(code, Some(0));
    assert_mentions(&report, &[&issuer.url, "403 Forbidden", "token_file"]);

    write_file(dir.path(), "token", b"current\r\n");
    for node in &env.urls() {
        until_async("the keys", async || (status(node, &token).await == 200).then_some(())).await;
    }
    until_async("no finding", async || doctor_with(0).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_issuer_has_its_own_keys_audience_and_rules() {
    let staff = MockIssuer::start().await;
    let apps = MockIssuer::start().await;
    let ci = MockIssuer::start().await;
    for issuer in [&staff, &apps, &ci] {
        issuer.publish(0);
    }
    let dir = tempfile::tempdir().expect("a directory");
    let keys = json!({ "keys": [ci.published.lock().take()] }).to_string();
    let keys = write_file(dir.path(), "keys.json", keys.as_bytes());

    let tables = format!(
        "{}
        [[oidc.additional]]
        name = 'apps'
        issuer = '{}'
        audience = 'shop'
        audience_claim = 'client_id'
        claim = 'scope'
        rules = [{{ value = 'submit', match = 'word', role = 'worker' }}]

        [[oidc.additional]]
        name = 'ci'
        issuer = '{}'
        audience = 'quorate'
        jwks_file = '{keys}'
        claim = 'ref'
        rules = [{{ value = 'refs/tags/*', match = 'glob', role = 'operator' }}]",
        table_of(&staff, ""),
        apps.url,
        ci.url
    );
    let env = launch(&tables).await;

    let access_token = json!({ "aud": null, "client_id": "shop", "scope": "openid submit" });
    for (issuer, claims, expected, fragment) in [
        (&staff, json!({}), 200, "oidc:ada"),
        (&staff, json!({ "aud": null, "client_id": "quorate" }), 401, "audience_claim"),
        (&staff, json!({ "groups": "not platform" }), 403, "no entry"),
        (&apps, access_token, 200, "oidc-apps:ada"),
        (&apps, json!({ "aud": "shop", "scope": "submit" }), 401, "client_id"),
        (&ci, json!({ "ref": "refs/tags/v1" }), 200, "oidc-ci:ada"),
        (&ci, json!({ "ref": "refs/heads/main" }), 403, "no entry"),
        (&ci, json!({ "iss": staff.url }), 401, "signature"),
    ] {
        let request = get(&env.targets[0], "/v1/whoami", &issuer.mint(0, &claims));
        let response = request.send().await.expect("a response");
        assert_eq!(response.status(), expected, "{claims}");
        assert_mentions(&response.text().await.expect("a body"), &[fragment]);
    }
}
