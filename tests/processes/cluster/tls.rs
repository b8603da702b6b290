//! The certificates of servers and worker nodes, as OpenSSL sees them.

use crate::lan::Lan;
use crate::manual::{Host, Running};

pub(crate) const START: &str = "quorate node start --dir /srv/quorate";
/// What Envoy offers to an upstream server by default, from the documentation of `TlsParameters`.
/// Its RSA ciphers and signature algorithms are left out.
pub(crate) const ENVOY: &str = "-tls1_2 -groups X25519:P-256 \
    -sigalgs ecdsa_secp256r1_sha256:ecdsa_secp384r1_sha384 \
    -cipher ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-ECDSA-AES256-GCM-SHA384";
/// The same with one curve, as in Envoy's FIPS build, and only the signature algorithm of P-256.
const ONLY_P256: &str =
    "-groups P-256 -sigalgs ecdsa_secp256r1_sha256 -cipher ECDHE-ECDSA-AES128-GCM-SHA256";

/// Completes a handshake with the host's node, and verifies the certificate with `saved.pem`.
pub(crate) fn handshake(host: &Host<'_>, options: &str) -> Result<String, (Option<i32>, String)> {
    host.try_run(&format!(
        "openssl s_client -connect localhost:7400 -CAfile saved.pem -verify_return_error \
         -verify_hostname localhost {options}"
    ))
}

#[track_caller]
pub(crate) fn assert_p256(host: &Host<'_>) {
    for options in [ENVOY, &format!("-tls1_2 {ONLY_P256}"), &format!("-tls1_3 {ONLY_P256}")] {
        let report = handshake(host, options).expect(options);
        assert!(report.contains("Server public key is 256 bit"), "{options}: {report}");
    }
}

/// Starts a server and a worker node, and saves the CA's certificate on both hosts. `invite` has the
/// flags of the worker's invitation.
pub(crate) fn start(
    program: &str,
    invite: &str,
    server: &Host<'_>,
    worker: &Host<'_>,
) -> [Running; 2] {
    let command = START.replacen("quorate", program, 1);
    let first = server.serve(&command);
    let token = server.run(&format!("{program} cluster invite {invite}"));
    for host in [server, worker] {
        server.copy("/srv/quorate/ca.pem", host, "saved.pem");
    }
    [first, worker.serve(&format!("{command} --join {token}"))]
}

#[test]
fn servers_and_worker_nodes_accept_envoys_default_handshake() {
    let Some(lan) = Lan::new(2) else { return };
    let [server, worker] = [0, 1].map(|index| Host::new(&lan, index));
    let _nodes = start("quorate", "--role worker --unrestricted", &server, &worker);
    assert_p256(&server);
    assert_p256(&worker);
}
