//! Requests to servers on loopback, whose every byte the tests write.

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

use super::*;

const EMPTY: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

fn request(method: &str, url: &str) -> EgressRequest {
    let headers = vec![("accept".to_owned(), "text/plain".into())];
    EgressRequest::new(method.to_owned(), url.to_owned(), headers, Bytes::new())
}

fn allowing(rule: &str) -> Allowlist {
    Allowlist::new(&[rule.to_owned()])
}

struct Server {
    listener: TcpListener,
    host: String,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { host: listener.local_addr().unwrap().to_string(), listener }
    }

    fn request(&self, method: &str) -> EgressRequest {
        request(method, &format!("http://{}/page?q=1", self.host))
    }

    async fn send(&self, request: EgressRequest) -> Result<EgressResponse, EgressError> {
        HttpEgress::new(None).send(&allowing(&self.host), request).await
    }

    /// Returns the next connection, and the head of its request.
    async fn accept(&self) -> (TcpStream, String) {
        let (mut stream, _peer) = self.listener.accept().await.unwrap();
        let head = read_until(&mut stream, "\r\n\r\n").await;
        (stream, head)
    }

    async fn answer(&self, response: &[u8]) -> String {
        let (mut stream, head) = self.accept().await;
        stream.write_all(response).await.unwrap();
        head
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap().into());
    }
    text
}

async fn body_of(response: Result<EgressResponse, EgressError>) -> Result<Vec<u8>, EgressError> {
    let mut chunks = response?.body;
    let mut body = Vec::new();
    while let Some(chunk) = chunks.next().await {
        body.extend(chunk?);
    }
    Ok(body)
}

struct Upload(mpsc::UnboundedReceiver<Result<Bytes, EgressError>>);

impl Source<Result<Bytes, EgressError>> for Upload {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(self.0.recv())
    }
}

#[tokio::test]
async fn allowed_host_is_reached_and_redirect_is_not_followed() {
    let server = Server::start().await;
    let moved = b"HTTP/1.1 302 Found\r\nlocation: /caf\xe9\r\ncontent-length: 2\r\n\r\nno";
    let (response, head) = tokio::join!(server.send(server.request("GET")), server.answer(moved));

    let response = response.unwrap();
    assert_eq!(response.status, 302);
    assert!(response.headers.contains(&("location".to_owned(), b"/caf\xe9".to_vec())));
    assert_eq!(body_of(Ok(response)).await.unwrap(), b"no");
    assert!(head.starts_with("GET /page?q=1 HTTP/1.1") && head.contains("text/plain"), "{head}");
}

#[tokio::test]
async fn empty_body_has_a_length_where_one_is_declared_or_expected() {
    let server = Server::start().await;
    for (method, length, is_sent) in
        [("POST", None, true), ("DELETE", Some(0), true), ("GET", None, false)]
    {
        let request = EgressRequest { length, ..server.request(method) };
        let (_response, head) = tokio::join!(server.send(request), server.answer(EMPTY));
        assert_eq!(head.contains("content-length: 0\r\n"), is_sent, "{head}");
    }
}

#[tokio::test]
async fn both_bodies_flow_at_once_and_an_aborted_upload_has_no_end() {
    let server = Server::start().await;
    let (upload, chunks) = mpsc::unbounded_channel();
    let post = EgressRequest { rest: Some(Box::new(Upload(chunks))), ..server.request("POST") };
    let (response, mut stream) = tokio::join!(server.send(post), async {
        let (mut stream, _head) = server.accept().await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
        stream
    });
    let mut download = response.unwrap().body;

    for _round in 0..3 {
        upload.send(Ok("ping".into())).unwrap();
        read_until(&mut stream, "ping\r\n").await;
        stream.write_all(b"4\r\npong\r\n").await.unwrap();
        assert_eq!(download.next().await, Some(Ok("pong".into())));
    }

    upload.send(Err(Kind::Cut.because("the agent trapped"))).unwrap();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    assert!(download.next().await.unwrap().is_err());
}

/// Sends a POST whose server sends `response` and closes, just before the next write of the body.
async fn post_to_impatient_server(response: &[u8]) -> Result<EgressResponse, EgressError> {
    let server = Server::start().await;
    let (upload, chunks) = mpsc::unbounded_channel();
    let rest: Option<Chunks> = Some(Box::new(Upload(chunks)));
    let post = EgressRequest { body: "unread".into(), rest, ..server.request("POST") };

    let close = async {
        let (mut stream, _head) = server.accept().await;
        stream.peek(&mut [0]).await.unwrap();
        stream.write_all(response).await.unwrap();
        // Unread bytes make the close a reset. The client runs before the reactor reports that.
        drop(stream);
        upload.send(Ok("more".into())).unwrap();
    };
    tokio::join!(server.send(post), close).0
}

#[tokio::test]
async fn response_that_precedes_a_failed_write_is_delivered() {
    let refusal = b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 4\r\n\r\nfull";
    let response = post_to_impatient_server(refusal).await.unwrap();
    assert_eq!(response.status, 429);
    assert_eq!(body_of(Ok(response)).await.unwrap(), b"full");

    // Neither silence nor a body without a length is known to be whole.
    for response in [&b""[..], b"HTTP/1.1 200 OK\r\n\r\nhalf"] {
        let error = body_of(post_to_impatient_server(response).await).await.unwrap_err();
        assert!(error.to_string().contains("the request may have run"), "{error}");
    }
}

#[tokio::test]
async fn idle_connection_is_closed_and_plain_http_loads_no_certificates() {
    let server = Server::start().await;
    let named = Pool::new(Connector::new(None, None), Duration::from_millis(50));
    let egress = HttpEgress { named, ..HttpEgress::new(None) };
    let serving = tokio::time::timeout(Duration::from_secs(60), async {
        let (mut stream, _head) = server.accept().await;
        stream.write_all(EMPTY).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.expect("the client closes the connection");
    });

    let hosts = allowing(&server.host);
    let (response, closed) = tokio::join!(egress.send(&hosts, server.request("GET")), serving);
    assert_eq!(response.unwrap().status, 200);
    closed.expect("the idle timeout applies");
    assert!(egress.named.tls.get().is_none());
}

#[tokio::test]
async fn disallowed_and_invalid_requests_are_rejected() {
    let server = Server::start().await;
    let other = Server::start().await;
    let host = &server.host;
    let mut disguised = server.request("GET");
    disguised.headers.push(("Host".to_owned(), other.host.clone().into()));

    for (request, kind, fragment) in [
        (other.request("GET"), Kind::Denied, host.as_str()),
        (request("GET", &format!("http://a@{host}/")), Kind::Denied, host),
        (disguised, Kind::Invalid, "`host` is reserved"),
        (request("GET", &format!("ftp://{host}/")), Kind::Invalid, "must start with"),
        (request("GET", "/page"), Kind::Invalid, "must start with"),
        (request("GET", "http://"), Kind::Invalid, "invalid URL"),
        (request("GET", "no url"), Kind::Invalid, "invalid URL"),
    ] {
        let error = server.send(request).await.err().unwrap();
        assert!(error.kind == kind && error.reason.contains(fragment), "{error:?}");
    }
}

#[tokio::test]
async fn closed_port_refuses() {
    let bound = TcpSocket::new_v4().unwrap();
    bound.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let host = bound.local_addr().unwrap().to_string();

    let get = request("GET", &format!("http://{host}/"));
    let error = HttpEgress::new(None).send(&allowing(&host), get).await.err().unwrap();
    assert_eq!(error.kind, Kind::Refused);
}

#[tokio::test]
async fn request_that_may_have_been_sent_is_in_doubt() {
    let server = Server::start().await;
    for answer in ["", "no HTTP\r\n", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut"] {
        let post = server.send(server.request("POST"));
        let (response, _head) = tokio::join!(post, server.answer(answer.as_bytes()));

        let error = body_of(response).await.expect_err(answer);
        assert!(error.kind == Kind::Cut && error.reason.contains("may have run"), "{error:?}");
    }
}

#[tokio::test]
async fn timeout_is_the_agents_own_and_in_doubt_once_the_request_is_sent() {
    let server = Server::start().await;
    let hour = Duration::from_hours(1);
    let get = EgressRequest { response_timeout: Some(hour), ..server.request("GET") };
    let started = tokio::time::Instant::now();

    let (late, _open) = tokio::join!(server.send(get), async {
        let accepted = server.accept().await;
        // The clock now jumps from timer to timer.
        tokio::time::pause();
        accepted
    });
    assert_eq!(late.err().unwrap().kind, Kind::ResponseTimeout);
    assert!(started.elapsed() >= hour);
}

/// Answers a TLS handshake with a self-signed certificate.
async fn shake_hands(stream: TcpStream) {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = own.signing_key.serialize_der().try_into().unwrap();
    let config = rustls::ServerConfig::builder_with_provider(Arc::clone(&tls::PROVIDER))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    acceptor.accept(stream).await.expect_err("the client refuses it");
}

#[tokio::test]
async fn untrusted_certificate_is_named() {
    let server = Server::start().await;
    let get = server.send(request("GET", &format!("https://{}/", server.host)));
    let (response, ()) =
        tokio::join!(get, async { shake_hands(server.listener.accept().await.unwrap().0).await });

    let error = response.err().unwrap();
    assert!(error.kind == Kind::Certificate && error.reason.contains("UnknownIssuer"), "{error:?}");
}

#[tokio::test]
async fn proxy_gets_only_allowed_requests() {
    let proxy = Server::start().await;
    let target = Server::start().await;
    let hosts = allowing(&target.host);
    let url = format!("http://ann:secret@{}", proxy.host);
    let egress = HttpEgress::new(Some(Proxy::new(&url, &[]).unwrap()));
    let credential = "proxy-authorization: Basic YW5uOnNlY3JldA==";

    let denied = egress.send(&hosts, proxy.request("GET")).await;
    assert_eq!(denied.err().unwrap().kind, Kind::Denied);

    let get = egress.send(&hosts, target.request("GET"));
    let (response, head) = tokio::join!(get, proxy.answer(EMPTY));
    assert_eq!(response.unwrap().status, 200);
    assert!(head.starts_with(&format!("GET http://{}/page?q=1 ", target.host)), "{head}");
    assert!(head.contains(credential), "{head}");

    let get = egress.send(&hosts, request("GET", &format!("https://{}/", target.host)));
    let (response, head) = tokio::join!(get, async {
        let (mut stream, head) = proxy.accept().await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        shake_hands(stream).await;
        head
    });
    assert!(head.starts_with(&format!("CONNECT {} ", target.host)), "{head}");
    assert!(head.to_lowercase().contains(&credential.to_lowercase()), "{head}");
    assert_eq!(response.err().unwrap().kind, Kind::Certificate, "TLS runs from end to end");

    let direct = HttpEgress::new(Some(Proxy::new(&url, &["127.0.0.0/8".to_owned()]).unwrap()));
    let get = direct.send(&hosts, target.request("GET"));
    let (_response, head) = tokio::join!(get, target.answer(EMPTY));
    assert!(head.starts_with("GET /page") && !head.contains(credential), "{head}");

    for url in ["", "socks5://127.0.0.1:1", "https://127.0.0.1:1", "no url"] {
        assert!(Proxy::new(url, &[]).is_err(), "{url}");
    }
}

#[tokio::test]
async fn public_refuses_loopback_in_every_spelling() {
    let server = Server::start().await;
    let port = server.listener.local_addr().unwrap().port();
    let proxy = Proxy::new(&format!("http://{}", server.host), &[]).unwrap();
    let hosts = ["127.0.0.1", "localhost", "127.1", "2130706433", "0x7f.1", "[::ffff:127.0.0.1]"];
    // TLS has no name for the odd spellings, so it refuses them even earlier.
    let secure = [("https", "127.0.0.1"), ("https", "localhost")];

    for egress in [HttpEgress::new(None), HttpEgress::new(Some(proxy))] {
        for (scheme, host) in hosts.map(|host| ("http", host)).into_iter().chain(secure) {
            let get = request("GET", &format!("{scheme}://{host}:{port}/"));
            let public = allowing("public");
            let error = tokio::select! {
                response = egress.send(&public, get) => response.err().unwrap(),
                _connection = server.listener.accept() => panic!("{scheme}://{host} was reached"),
            };

            assert_eq!(error.kind, Kind::Denied, "{error:?}");
            assert!(error.reason.contains(&format!("`--http {host}:{port}`")), "{error:?}");
        }
    }
}

#[tokio::test]
async fn public_does_not_reuse_the_connection_of_a_named_host() {
    let server = Server::start().await;
    let egress = HttpEgress::new(None);
    let named = allowing(&server.host);
    let (response, mut kept) = tokio::join!(egress.send(&named, server.request("GET")), async {
        let (mut stream, _head) = server.accept().await;
        stream.write_all(EMPTY).await.unwrap();
        stream
    });
    body_of(response).await.unwrap();

    let on_public_node = named.within(Some(["public".to_owned()].into()));
    for (allowlist, advice) in [(allowing("public"), "--http"), (on_public_node, "[plugins]")] {
        let error = tokio::select! {
            response = egress.send(&allowlist, server.request("GET")) => response.err().unwrap(),
            _byte = kept.read_u8() => panic!("the connection was reused"),
        };
        assert!(error.kind == Kind::Denied && error.reason.contains(advice), "{error:?}");
    }
}

#[tokio::test]
async fn open_responses_count_against_the_descriptors() {
    let server = Server::start().await;
    let hosts = allowing(&server.host);
    let egress = HttpEgress::new(None);
    egress.descriptors.set(Arc::new(Semaphore::new(1))).unwrap();

    for _round in 0..2 {
        let unread = server.answer(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n");
        let (open, _head) = tokio::join!(egress.send(&hosts, server.request("GET")), unread);
        assert!(open.is_ok());

        let hasty =
            EgressRequest { connect_timeout: Some(Duration::ZERO), ..server.request("GET") };
        assert_eq!(egress.send(&hosts, hasty).await.err().unwrap().kind, Kind::Node);
    }
}
