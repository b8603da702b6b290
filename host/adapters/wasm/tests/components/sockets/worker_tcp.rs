//! The interface `quorate:worker/tcp`, with connections in memory.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::{Egress, Guest, WINDOW_BYTES};

const OPEN: &str = "start db.test:5432;established";

fn guest() -> Guest {
    Guest::start(Some(Egress { port: 5432, ..Egress::default() }))
}

/// Returns a guest with a connection, and the server's end of it.
async fn connected() -> (Guest, DuplexStream) {
    let mut guest = guest();
    assert_eq!(guest.answer(OPEN).await, "ok;127.0.0.1:5432 None");

    let server = guest.egress().accepted.lock().pop().unwrap();
    (guest, server)
}

async fn rest_of(server: &mut DuplexStream) -> String {
    let mut rest = String::new();
    server.read_to_string(&mut rest).await.unwrap();
    rest
}

#[tokio::test]
async fn connection_outlives_its_work_and_closes_each_direction() {
    let (mut guest, mut server) = connected().await;
    assert_eq!(guest.answer("peek 9;write ping;shutdown").await, "None;4;ok");
    guest.ends_with("write more", "Invalid").await;
    guest.ends_with("peek 0", "Invalid").await;

    let reply = async move {
        assert_eq!(rest_of(&mut server).await, "ping");
        server.write_all(b"pong!").await.unwrap();
    };
    let (answer, ()) = tokio::join!(biased; guest.answer("read 3;read 9;read 9;peek 9"), reply);

    assert_eq!(answer, "pon;g!;;Some([])");
    assert_eq!(guest.instance.instantiations(), 1);
}

#[tokio::test]
async fn taken_bytes_are_sent_without_the_guest() {
    for last in ["shutdown", "close"] {
        let (mut guest, mut server) = connected().await;

        assert_eq!(guest.answer(&format!("fill 100000;write more;{last}")).await, "65536;0;ok");
        assert_eq!(rest_of(&mut server).await, "x".repeat(65_536));
    }
}

#[tokio::test]
async fn writer_waits_for_the_server_to_read() {
    let (mut guest, mut server) = connected().await;
    assert_eq!(guest.answer("fill 5000;write early").await, "5000;0");

    let commands = guest.answer("writable;write late;close");
    let (answer, received) = tokio::join!(biased; commands, rest_of(&mut server));

    assert_eq!(answer, "ok;4;ok");
    assert_eq!(received, format!("{}late", "x".repeat(5_000)));
}

#[tokio::test]
async fn dropped_connection_gives_up_on_a_server_that_does_not_read() {
    let (mut guest, mut server) = connected().await;
    assert_eq!(guest.answer("fill 5000;close").await, "5000;ok");

    tokio::time::pause();
    guest.egress().open.closed().await;
    assert_eq!(rest_of(&mut server).await.len(), WINDOW_BYTES);
}

#[tokio::test]
async fn failure_of_a_delayed_write_is_the_answer_to_every_call_but_a_read() {
    let (mut guest, mut server) = connected().await;
    assert_eq!(guest.answer("fill 5000").await, "5000");

    server.write_all(b"too large").await.unwrap();
    drop(server);
    for command in ["established", "write again", "tls db.test"] {
        guest.ends_with(command, "Reset").await;
    }
    assert_eq!(guest.answer("read 64;peek 1").await, "too large;Some([])");
}

#[tokio::test]
async fn connections_close_with_their_instance() {
    let (mut guest, mut server) = connected().await;
    let egress = guest.egress();
    assert_eq!(guest.answer("start silent.test:1;peek 1;write early").await, "ok;None;0");
    guest.ends_with("tls db.test", "Invalid").await;

    // The attempt to connect has begun once a later connection is established.
    guest.ends_with(OPEN, "5432").await;
    assert_eq!(egress.open.receiver_count(), 3);

    drop(guest);
    assert_eq!(rest_of(&mut server).await, "");
    egress.open.closed().await;
}

#[tokio::test]
async fn handshake_follows_the_bytes_that_were_taken() {
    let (mut guest, mut server) = connected().await;
    guest.ends_with("tls db.test 2000000", "Invalid").await;
    assert_eq!(guest.answer("fill 5000;tls db.test;write early").await, "5000;ok;0");

    server.read_exact(&mut [0; 5_000]).await.unwrap();
    guest.ends_with("established", "TLSv1.3").await;
    guest.ends_with("tls db.test", "Invalid").await;

    guest.ends_with(&format!("{OPEN};tls other.test;established"), "Certificate").await;
}

#[tokio::test]
async fn plain_bytes_never_pass_for_encrypted_ones() {
    let (mut guest, mut server) = connected().await;
    server.write_all(b"Sforged").await.unwrap();

    guest.ends_with("read 1;tls db.test", "unexpected bytes").await;
    guest.ends_with("read 9", "unexpected bytes").await;
}

#[tokio::test]
async fn refusal_is_logged_without_any_grant() {
    let mut guest = guest();
    guest.ends_with("start db.test:22;established", "Denied").await;
    assert_eq!(guest.log(), "needs `--tcp db.test:22`");
    guest.ends_with(&format!("start {}:1;established", "a".repeat(255)), "Invalid").await;

    let mut guest = Guest::start(None);
    guest.ends_with(OPEN, "Denied").await;
    assert!(guest.log().contains("`--tcp HOST:PORT`"));
}

#[tokio::test]
async fn pool_survives_and_a_leak_replaces_the_instance() {
    let mut guest = guest();

    guest.ends_with(&[OPEN; 24].join(";"), "5432").await;
    assert!(guest.instance.is_running());
    assert_eq!(guest.log(), "");

    guest.ends_with(OPEN, "5432").await;
    assert!(!guest.instance.is_running());
    assert!(guest.log().contains("keeps 25 of its 32 connections"));
    assert!(guest.egress().open.is_closed());
}

#[tokio::test]
async fn only_open_connections_count() {
    let mut guest = guest();
    let all = [OPEN; 32].join(";");

    guest.ends_with(&format!("{all};{OPEN}"), "TooMany").await;
    assert!(guest.log().contains("limit of 32 connections"));

    guest.ends_with(&format!("{all};close;start db.test:22;established;{OPEN}"), "5432 None").await;
}
