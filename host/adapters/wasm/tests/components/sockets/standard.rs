//! Rust's standard library on `wasi:sockets`, with servers on the loopback interface.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::{Egress, Guest};

/// Starts a server that returns what it gets.
async fn echo_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    drop(tokio::spawn(async move {
        while let Ok((stream, _client)) = listener.accept().await {
            let (mut reader, mut writer) = stream.into_split();
            drop(tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await }));
        }
    }));
    address
}

/// Returns a guest that may connect to a server as `db.test`, and the server's port.
async fn guest_with_server() -> (Guest, u16) {
    let port = echo_server().await.port();
    (Guest::start(Some(Egress { port, ..Egress::default() })), port)
}

#[tokio::test]
async fn lookup_admits_only_the_addresses_and_ports_of_an_allowed_name() {
    let (mut guest, port) = guest_with_server().await;
    let other_port = echo_server().await.port();

    guest.ends_with(&format!("dial 127.0.0.1:{port}"), "PermissionDenied").await;
    assert_eq!(guest.log(), format!("needs `--tcp 127.0.0.1:{port}`"));

    guest.ends_with(&format!("dial localhost:{port}"), "PermissionDenied").await;
    assert_eq!(guest.log(), "needs `--tcp localhost`");

    assert_eq!(guest.answer(&format!("dial db.test:{port};echo hello")).await, "ok;hello");
    assert_eq!(guest.answer("echo again").await, "again");

    guest.ends_with(&format!("dial db.test:{other_port}"), "PermissionDenied").await;
    assert_eq!(guest.log(), format!("needs `--tcp 127.0.0.1:{other_port}`"));
}

#[tokio::test]
async fn rule_with_an_address_needs_no_lookup() {
    let address = echo_server().await;
    let mut guest = Guest::start(Some(Egress { address: Some(address), ..Egress::default() }));

    assert_eq!(guest.answer(&format!("dial {address};echo hello")).await, "ok;hello");
}

#[tokio::test]
async fn nothing_listens_and_there_is_no_udp() {
    let (mut guest, _port) = guest_with_server().await;

    for (command, reason) in [
        ("listen 127.0.0.1:0", "cannot listen"),
        ("listen 0.0.0.0:0", "cannot listen"),
        ("udp 127.0.0.1:0", "no UDP"),
    ] {
        guest.ends_with(command, "PermissionDenied").await;
        assert!(guest.log().contains(reason), "{command}");
    }
    assert!(guest.egress().open.is_closed());
}

#[tokio::test]
async fn handle_to_the_network_from_a_snapshot_works() {
    let (mut guest, port) = guest_with_server().await;

    assert_eq!(guest.answer(&format!("stale db.test:{port}")).await, "ok");
}

#[tokio::test]
async fn sockets_share_the_limit_with_connections_and_count_for_the_node() {
    let (mut guest, port) = guest_with_server().await;
    let dial = format!("dial db.test:{port}");

    assert_eq!(guest.answer(&dial).await, "ok");
    assert_eq!(guest.egress().open.receiver_count(), 1);

    let others = vec![format!("start db.test:{port};established"); 31].join(";");
    let answers = guest.answer(&format!("{others};{dial};hang-up;{dial};echo hello")).await;
    assert!(answers.ends_with("};ok;ok;hello"), "{answers}");
    assert!(guest.log().contains("limit of 32 connections"));

    assert!(!guest.instance.is_running());
    assert!(guest.egress().open.is_closed());
}
