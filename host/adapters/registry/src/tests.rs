//! Pulls from mock registries on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use quorate_types::Digest;
use serde_json::json;

use super::*;

const COMPONENT: &str = "the bytes of a component";
/// `user:secret`, as the value of a header.
const LOGIN: &str = "authorization: Basic dXNlcjpzZWNyZXQ=\n";

/// Answers each request with `respond(address, request head)`, and returns the address.
fn serve(respond: impl Fn(&str, &str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let own = address.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: String =
                lines.take_while(|line| !line.is_empty()).map(|line| line + "\n").collect();
            stream.write_all(respond(&own, &head).as_bytes()).unwrap();
        }
    });
    address
}

/// `status` may be followed by header lines.
fn response(status: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}")
}

/// A repository with version 1.0.0, a corrupt version 1.0.1, and a container image as 1.0.2.
fn repository(name: &str, head: &str) -> String {
    let manifest = |config: &str, content: &str| {
        let digest = format!("sha256:{}", Digest::of(content.as_bytes()));
        let config = json!({"mediaType": config, "digest": digest});
        let layer = json!({"mediaType": "application/wasm", "digest": digest});
        response("200 OK", &json!({"config": config, "layers": [layer]}).to_string())
    };
    let wasm = "application/vnd.wasm.config.v0+json";
    let path = head.split(' ').nth(1).unwrap();
    match path.strip_prefix(&format!("/v2/{name}/")).unwrap_or_default() {
        "manifests/1.0.0" => manifest(wasm, COMPONENT),
        "manifests/1.0.1" => manifest(wasm, "other bytes"),
        "manifests/1.0.2" => manifest("application/vnd.oci.image.config.v1+json", COMPONENT),
        blob if blob.starts_with("blobs/sha256:") => response("200 OK", COMPONENT),
        _ => response("404 Not Found", ""),
    }
}

fn pull_text(config: &str, version: &str) -> Result<String, PullError> {
    let config = Config::from_toml(config).unwrap();
    let component = pull_with(&config, &"acme:echo".parse().unwrap(), version, None)?;
    Ok(String::from_utf8(component).unwrap())
}

fn config(address: &str, auth: &str) -> String {
    format!("default_registry = '{address}'\n[registry.'{address}'.oci]\nprotocol = 'http'\n{auth}")
}

#[test]
fn verifies_digest_and_artifact_type() {
    let config = config(&serve(|_, head| repository("acme/echo", head)), "");
    let error = |version| pull_text(&config, version).unwrap_err().to_string();
    assert_eq!(pull_text(&config, "1.0.0").unwrap(), COMPONENT);
    assert!(error("1.0.1").contains("digest mismatch"));
    assert!(error("1.0.2").contains("not a WebAssembly component"));
    assert!(matches!(pull_text(&config, "2.0.0"), Err(PullError::NotFound)));
    assert!(matches!(pull_text("", "1.0.0"), Err(PullError::NoRegistry)));
}

#[test]
fn answers_a_basic_challenge() {
    let address = serve(|_, head| {
        if head.contains(LOGIN) {
            return repository("acme/echo", head);
        }
        response("401 Unauthorized\r\nwww-authenticate: Basic realm=\"registry\"", "")
    });
    for auth in ["auth = { username = 'user', password = 'secret' }", "auth = 'dXNlcjpzZWNyZXQ'"] {
        assert_eq!(pull_text(&config(&address, auth), "1.0.0").unwrap(), COMPONENT);
    }
    let error = pull_text(&config(&address, ""), "1.0.0").unwrap_err().to_string();
    assert!(error.contains("401") && error.contains("docker login"), "{error}");
}

#[test]
fn loopback_registry_flag_keeps_the_configured_credentials() {
    let address = serve(|_, head| {
        if head.contains(LOGIN) {
            return repository("acme/echo", head);
        }
        response("401 Unauthorized\r\nwww-authenticate: Basic realm=\"registry\"", "")
    });
    let config = format!("[registry.'{address}'.oci]\nauth = 'dXNlcjpzZWNyZXQ='");
    let (config, package) = (Config::from_toml(&config).unwrap(), "acme:echo".parse().unwrap());
    let pulled = pull_with(&config, &package, "1.0.0", Some(&address.parse().unwrap()));
    assert_eq!(pulled.unwrap(), COMPONENT.as_bytes());
}

/// Requires a token, and redirects blobs to a second server that rejects credentials.
fn token_registry(is_public: bool) -> String {
    let storage = serve(|_, head| {
        let leaked = head.contains("authorization");
        if leaked { response("400 Bad Request", "") } else { response("200 OK", COMPONENT) }
    });
    serve(move |own, head| {
        if head.starts_with("GET /token?scope=repository%3Aacme%2Fecho%3Apull&service=mock ") {
            let is_allowed = head.contains(LOGIN) || is_public && !head.contains("authorization");
            let status = if is_allowed { "200 OK" } else { "401 Unauthorized" };
            response(status, r#"{"access_token": "granted"}"#)
        } else if !head.contains("authorization: Bearer granted\n") {
            let challenge = format!("Bearer realm=\"http://{own}/token\",service=\"mock\"");
            response(&format!("401 Unauthorized\r\nwww-authenticate: {challenge}"), "")
        } else if head.contains("/blobs/") {
            response(&format!("307 Temporary Redirect\r\nlocation: http://{storage}/blob"), "")
        } else {
            repository("acme/echo", head)
        }
    })
}

#[test]
fn fetches_a_token_and_does_not_forward_it_on_redirect() {
    let right = "auth = { username = 'user', password = 'secret' }";
    let wrong = "auth = { username = 'user', password = 'expired' }";
    let (public, private) = (token_registry(true), token_registry(false));
    for (address, auth) in [(&public, ""), (&public, wrong), (&private, right)] {
        assert_eq!(pull_text(&config(address, auth), "1.0.0").unwrap(), COMPONENT, "{auth}");
    }
    let error = pull_text(&config(&private, wrong), "1.0.0").unwrap_err().to_string();
    assert!(error.contains("access token request failed with 401"), "{error}");
}

#[test]
fn keeps_credentials_on_their_origin() {
    let storage = serve(|own, head| {
        assert!(!head.contains("authorization"), "{head}");
        let challenge = format!("Bearer realm=\"http://{own}/token\"");
        response(&format!("401 Unauthorized\r\nwww-authenticate: {challenge}"), "")
    });
    let redirecting_to = |location: String| {
        let address =
            serve(move |_, head| match (head.contains(LOGIN), head.contains("/blobs/")) {
                (false, _) => response("401 Unauthorized", ""),
                (true, true) => response(&format!("302 Found\r\nlocation: {location}"), ""),
                (true, false) if head.starts_with("GET /moved ") => response("200 OK", COMPONENT),
                (true, false) => repository("acme/echo", head),
            });
        pull_text(&config(&address, "auth = 'dXNlcjpzZWNyZXQ='"), "1.0.0")
    };
    assert_eq!(redirecting_to("/moved".to_owned()).unwrap(), COMPONENT);
    let error = redirecting_to(format!("http://{storage}/blob")).unwrap_err().to_string();
    assert!(error.contains("component request failed with 401"), "{error}");
}

#[test]
fn follows_well_known_metadata_to_another_host_and_prefix() {
    let backend = serve(|_, head| repository("wasm/acme/echo", head));
    let metadata = json!({"oci": {"registry": backend, "namespacePrefix": "wasm/"}}).to_string();
    let front = serve(move |_, head| {
        assert!(head.starts_with("GET /.well-known/wasm-pkg/registry.json "), "{head}");
        response("200 OK", &metadata)
    });
    assert_eq!(pull_text(&config(&front, ""), "1.0.0").unwrap(), COMPONENT);
}

#[test]
fn reads_the_local_backend() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join("acme/echo")).unwrap();
    std::fs::write(root.path().join("acme/echo/1.0.0.wasm"), COMPONENT).unwrap();
    let config = format!(
        "[namespace_registries]\nacme = 'localhost'\n[registry.localhost.local]\nroot = '{}'",
        root.path().display()
    );
    assert_eq!(pull_text(&config, "1.0.0").unwrap(), COMPONENT);
    assert!(matches!(pull_text(&config, "2.0.0"), Err(PullError::NotFound)));
}

#[test]
fn rejects_a_body_over_the_limit() {
    assert_eq!(read_bounded(&b"four"[..], "component", 4).unwrap(), b"four");
    let error = read_bounded(&b"four"[..], "component", 3).unwrap_err().to_string();
    assert_eq!(error, "the component is larger than 3 bytes");
}
