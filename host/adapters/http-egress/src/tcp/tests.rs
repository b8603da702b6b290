//! Connections to servers on loopback, with and without TLS.

use std::future::poll_fn;

use quorate_types::tcp_egress::TlsOptions;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, GeneralSubtree, IsCa, Issuer,
    KeyPair, NameConstraints,
};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::tls::PROVIDER;

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn allowing(rules: &[String]) -> Arc<dyn TcpEgress> {
    TcpConnections::default().restricted_to(rules)
}

async fn connect(address: SocketAddr) -> Result<Box<dyn TcpStream>, TcpError> {
    allowing(&[address.to_string()]).connect(address.ip().to_string(), address.port()).await
}

async fn read_to_end(stream: &mut dyn TcpStream) -> Result<Vec<u8>, TcpError> {
    let mut all = Vec::new();
    loop {
        let mut buffer = [0; 64];
        match poll_fn(|cx| stream.poll_read(cx, &mut buffer)).await? {
            0 => return Ok(all),
            length => all.extend(&buffer[..length]),
        }
    }
}

#[tokio::test]
async fn allowed_name_is_reached_and_each_direction_ends_by_itself() {
    let (listener, address) = listen().await;
    let egress = allowing(&[format!("localhost:{}", address.port())]);
    let mut stream = egress.connect("LocalHost".to_owned(), address.port()).await.unwrap();
    let (mut server, local) = listener.accept().await.unwrap();
    assert_eq!((stream.peer().remote, stream.peer().local), (address, local));

    assert_eq!(poll_fn(|cx| stream.poll_write(cx, b"ping")).await, Ok(4));
    poll_fn(|cx| stream.poll_shutdown(cx)).await.unwrap();
    assert_eq!(server.read_to_end(&mut Vec::new()).await.unwrap(), 4);

    server.write_all(b"pong").await.unwrap();
    drop(server);
    assert_eq!(read_to_end(&mut *stream).await.unwrap(), b"pong");
}

#[tokio::test]
async fn other_host_or_port_is_denied_by_the_flag() {
    let (_listener, allowed) = listen().await;
    let (_other_listener, other) = listen().await;
    let egress = allowing(&[allowed.to_string()]);

    for (host, port) in [("127.0.0.1", other.port()), ("localhost", allowed.port())] {
        let error = egress.connect(host.to_owned(), port).await.err().unwrap();
        assert_eq!(error.kind, Kind::Denied);
        assert!(error.reason.contains(&format!("`--tcp {host}:{port}`")), "{error}");
    }

    let url = format!("postgres://ann:secret@{allowed}");
    for host in [url, allowed.to_string(), String::new()] {
        let error = egress.connect(host, allowed.port()).await.err().unwrap();
        assert!(error.kind == Kind::UnknownHost && !error.reason.contains("secret"), "{error}");
    }

    assert_eq!(egress.check_address(allowed), Ok(()));
    assert_eq!(egress.check_address(other).unwrap_err().kind, Kind::Denied);
}

#[tokio::test]
async fn only_allowed_names_resolve_and_only_with_their_ports() {
    let rules = ["localhost:1", "localhost:2", "db.test:3"].map(str::to_owned);
    let mut found = allowing(&rules).resolve("localhost".to_owned()).await.unwrap();
    found.retain(SocketAddr::is_ipv4);
    found.sort();
    found.dedup();
    assert_eq!(found, [([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into()]);

    let error = allowing(&rules[2..]).resolve("localhost".to_owned()).await.unwrap_err();
    assert!(error.kind == Kind::Denied && error.reason.contains("--tcp localhost:PORT"), "{error}");
}

#[tokio::test]
async fn closed_port_refuses_and_the_next_address_is_tried() {
    let bound = TcpSocket::new_v4().unwrap();
    bound.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = bound.local_addr().unwrap();
    assert_eq!(connect(closed).await.err().unwrap().kind, Kind::Refused);

    let (_listener, open) = listen().await;
    let socket = dial::connect(vec![closed, open], TIMEOUT).await.unwrap();
    assert_eq!(socket.peer_addr().unwrap(), open);
    assert!(socket.nodelay().unwrap());
}

#[tokio::test]
async fn agents_share_one_bound_and_a_drop_frees_the_connection() {
    let (listener, address) = listen().await;
    let connections = TcpConnections::default();
    connections.descriptors.set(Arc::new(Semaphore::new(1))).unwrap();
    let agent = || connections.restricted_to(&[address.to_string()]);
    let open = || agent().connect("127.0.0.1".to_owned(), address.port());

    let first = open().await.unwrap();
    assert_eq!(open().await.err().unwrap().kind, Kind::TooMany);
    assert_eq!(agent().reserve_socket().err().unwrap().kind, Kind::TooMany);

    drop(first);
    let (mut server, _peer) = listener.accept().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    assert!(open().await.is_ok());
}

/// A certificate with its key.
struct Identity {
    params: CertificateParams,
    certificate: rcgen::Certificate,
    key: KeyPair,
}

impl Identity {
    fn new(params: CertificateParams, issuer: Option<&Self>) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(ca) => params.signed_by(&key, &Issuer::from_params(&ca.params, &ca.key)),
            None => params.self_signed(&key),
        };
        Self { certificate: certificate.unwrap(), params, key }
    }

    fn server(&self, version: &'static SupportedProtocolVersion) -> ServerConfig {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER));
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        builder.with_no_client_auth().with_cert_resolver(self.presenting(&[], &self.key))
    }

    fn presenting(&self, intermediates: &[&Self], key: &KeyPair) -> Arc<SingleCertAndKey> {
        let key = PROVIDER.key_provider.load_private_key(key.serialize_der().try_into().unwrap());
        let chain = [&self].into_iter().chain(intermediates).map(|it| it.certificate.der().clone());
        Arc::new(CertifiedKey::new(chain.collect(), key.unwrap()).into())
    }
}

fn named(common_name: &str, alt_names: &[&str]) -> CertificateParams {
    let alt_names: Vec<_> = alt_names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(alt_names).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn authority(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn constrained(mut params: CertificateParams) -> CertificateParams {
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("shop.test".to_owned())],
        excluded_subtrees: vec![GeneralSubtree::DnsName("vault.shop.test".to_owned())],
    });
    params
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    params
}

fn trusting(root: &Identity, server_name: &str) -> TlsOptions {
    TlsOptions {
        server_name: server_name.to_owned(),
        verifies_chain: true,
        verifies_name: true,
        trusts_node_roots: false,
        roots: root.certificate.pem(),
        identity: None,
        alpn: Vec::new(),
    }
}

/// Shakes hands with a server that greets, and then closes without TLS's close_notify.
async fn greeted(
    server: ServerConfig,
    options: TlsOptions,
) -> Result<Box<dyn TcpStream>, TcpError> {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        let (socket, _peer) = listener.accept().await.unwrap();
        if let Ok(mut stream) = TlsAcceptor::from(Arc::new(server)).accept(socket).await {
            stream.write_all(b"hello").await.unwrap();
            stream.flush().await.unwrap();
        }
    });

    let mut stream = connect(address).await?.start_tls(options).await?;
    assert_eq!(read_to_end(&mut *stream).await?, b"hello");
    Ok(stream)
}

async fn assert_accepted(server: &Identity, options: TlsOptions) {
    for version in [&TLS12, &TLS13] {
        assert_eq!(greeted(server.server(version), options.clone()).await.err(), None);
    }
}

async fn assert_refused(server: &Identity, options: TlsOptions, cause: &str) {
    let error = greeted(server.server(&TLS13), options).await.err().expect(cause);
    assert!(error.kind == Kind::Certificate && error.reason.contains(cause), "{cause}: {error:?}");
}

#[tokio::test]
async fn chain_and_name_are_verified() {
    let ca = Identity::new(authority(named("CA", &[])), None);
    let stranger = Identity::new(authority(named("Stranger", &[])), None);
    let params = || named("other.test", &["db.test", "127.0.0.1"]);
    let server = Identity::new(params(), Some(&ca));

    assert_accepted(&server, trusting(&ca, "db.test")).await;
    assert_accepted(&server, trusting(&ca, "127.0.0.1")).await;
    assert_accepted(&server, TlsOptions { trusts_node_roots: true, ..trusting(&ca, "db.test") })
        .await;
    assert_refused(&server, trusting(&ca, "other.test"), "hostname mismatch").await;
    assert_refused(&server, trusting(&stranger, "db.test"), "local issuer").await;

    let old = Identity::new(expired(params()), Some(&ca));
    assert_refused(&old, trusting(&ca, "db.test"), "has expired").await;
    let subordinate = Identity::new(authority(params()), Some(&ca));
    assert_refused(&subordinate, trusting(&ca, "db.test"), "CA:TRUE").await;
}

#[tokio::test]
async fn each_check_can_be_turned_off_alone() {
    let ca = Identity::new(authority(named("CA", &[])), None);
    let stranger = Identity::new(authority(named("Stranger", &[])), None);
    let server = Identity::new(named("db", &["db.test"]), Some(&ca));
    let any_name = |root| TlsOptions { verifies_name: false, ..trusting(root, "") };
    let any_root = |name| TlsOptions { verifies_chain: false, ..trusting(&stranger, name) };

    assert_accepted(&server, any_name(&ca)).await;
    assert_refused(&server, any_name(&stranger), "local issuer").await;
    assert_accepted(&server, any_root("db.test")).await;
    assert_refused(&server, any_root("other.test"), "hostname mismatch").await;
}

#[tokio::test]
async fn self_signed_certificate_can_be_its_own_root() {
    let plain = named("db", &["db.test"]);
    for params in [plain.clone(), authority(plain), authority(named("db.test", &[]))] {
        let server = Identity::new(params.clone(), None);
        assert_accepted(&server, trusting(&server, "db.test")).await;
        assert_refused(&server, trusting(&server, "other.test"), "hostname mismatch").await;

        let namesake = Identity::new(params.clone(), None);
        assert_refused(&namesake, trusting(&server, "db.test"), "self-signed").await;
        let old = Identity::new(expired(params), None);
        assert_refused(&old, trusting(&old, "db.test"), "has expired").await;
    }
}

#[tokio::test]
async fn copy_of_a_trusted_certificate_is_useless_without_its_key() {
    let original = Identity::new(authority(named("db.test", &[])), None);
    for version in [&TLS12, &TLS13] {
        let mut server = original.server(version);
        server.cert_resolver = original.presenting(&[], &KeyPair::generate().unwrap());

        let error = greeted(server, trusting(&original, "db.test")).await.err().unwrap();
        assert_eq!(error.kind, Kind::Certificate, "{error}");
    }
}

#[tokio::test]
async fn common_name_counts_neither_for_an_address_nor_under_name_constraints() {
    let ca = Identity::new(authority(named("CA", &[])), None);
    let wildcard = Identity::new(named("*.db.test", &[]), Some(&ca));
    assert_accepted(&wildcard, trusting(&ca, "a.db.test")).await;
    assert_refused(&wildcard, trusting(&ca, "a.b.db.test"), "subjectAltName").await;

    let numeric = Identity::new(named("127.0.0.1", &[]), Some(&ca));
    assert_refused(&numeric, trusting(&ca, "127.0.0.1"), "subjectAltName").await;

    let shop = Identity::new(constrained(authority(named("Shop", &[]))), None);
    let outside = Identity::new(named("db", &[]), Some(&shop));
    assert_refused(&outside, trusting(&shop, "db"), "subjectAltName").await;

    // Only the constraints of the server's own chain count.
    let roots = ca.certificate.pem() + &shop.certificate.pem();
    assert_accepted(&wildcard, TlsOptions { roots, ..trusting(&ca, "a.db.test") }).await;
}

#[tokio::test]
async fn name_constraints_cover_the_common_name_if_the_program_checks_the_name() {
    let root = Identity::new(authority(named("Root", &[])), None);
    let shop = Identity::new(constrained(authority(named("Shop", &[]))), Some(&root));

    for (common_name, alt_names, is_valid) in [
        ("db.shop.test", &[][..], true),
        ("*.eu.shop.test", &[], true),
        ("Shop database", &[], true),
        ("db.bank.test", &["db.shop.test"], true),
        ("db.bank.test", &[], false),
        ("DB.bank.test.", &["127.0.0.1"], false),
        ("db.workshop.test", &[], false),
        ("*.bank.test", &[], false),
        ("vault.shop.test", &[], false),
        ("*.shop.test", &[], false),
    ] {
        let leaf = Identity::new(named(common_name, alt_names), Some(&shop));
        let mut server = leaf.server(&TLS13);
        server.cert_resolver = leaf.presenting(&[&shop], &leaf.key);

        // The constraints are those of an intermediate, and then those of the root.
        for trusted in [&root, &shop] {
            let options = TlsOptions { verifies_name: false, ..trusting(trusted, "") };
            let reason = greeted(server.clone(), options).await.err().map(|error| error.reason);

            assert_eq!(reason.is_none(), is_valid, "{common_name}: {reason:?}");
            assert!(reason.is_none_or(|it| it.contains("name constraints")), "{common_name}");
        }
    }
}

#[tokio::test]
async fn client_presents_its_identity_and_learns_the_session() {
    let ca = Identity::new(authority(named("CA", &[])), None);
    let server = Identity::new(named("db", &["db.test"]), Some(&ca));
    let client = Identity::new(named("ann", &[]), Some(&ca));

    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&PROVIDER));
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_cert_resolver(server.presenting(&[], &server.key));
    config.alpn_protocols = vec![b"postgresql".to_vec()];

    let options = TlsOptions {
        identity: Some(client.certificate.pem() + &client.key.serialize_pem()),
        alpn: vec!["postgresql".to_owned()],
        ..trusting(&ca, "db.test")
    };
    let session = greeted(config.clone(), options).await.unwrap().peer().tls.unwrap();
    assert_eq!((&*session.version, &*session.cipher), ("TLSv1.3", "TLS_AES_256_GCM_SHA384"));
    assert_eq!(session.alpn.as_deref(), Some("postgresql"));
    assert_eq!(session.certificates, [server.certificate.der().to_vec()]);

    assert!(greeted(config, trusting(&ca, "db.test")).await.is_err(), "no identity");
}

#[tokio::test]
async fn malformed_options_are_invalid() {
    let server = Identity::new(named("db", &["db.test"]), None);
    let valid = || trusting(&server, "db.test");
    let other_key = KeyPair::generate().unwrap().serialize_pem();

    for options in [
        trusting(&server, "no name"),
        TlsOptions { roots: "/etc/ca.pem".to_owned(), ..valid() },
        TlsOptions { alpn: vec![String::new()], ..valid() },
        TlsOptions { identity: Some(server.certificate.pem()), ..valid() },
        TlsOptions { identity: Some(server.certificate.pem() + &other_key), ..valid() },
    ] {
        let error = greeted(server.server(&TLS13), options).await.err().unwrap();
        assert_eq!(error.kind, Kind::Invalid, "{error}");
    }
}

#[tokio::test]
async fn handshake_with_a_silent_server_times_out() {
    let (_listener, address) = listen().await;
    let stream = connect(address).await.unwrap();
    let options = trusting(&Identity::new(named("db", &[]), None), "db.test");

    // The clock now jumps from timer to timer.
    tokio::time::pause();
    assert_eq!(stream.start_tls(options).await.err().unwrap().kind, Kind::TimedOut);
}
