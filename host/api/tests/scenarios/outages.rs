//! Native streams whose connection breaks, or whose node stops responding.

use std::time::Duration;

use quorate_client::Hold;
use quorate_types::kv::{KvWatch, SeatKind, Subject, What};
use quorate_types::problem::ProblemKind;
use quorate_types::{Refusal, Request};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::house::House;
use crate::native::{SPACE, TTL, client, link};

/// A hang deadline. It is shorter than both the keepalive interval (a third of `TTL`) and the client's
/// timeout, so neither of those can make a test pass.
const SOON: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Line {
    Whole,
    /// Traffic stops, and neither side notices.
    Silent,
    /// The client sees a disconnect, and the node does not.
    Cut,
}

/// A proxy that accepts a single connection to a server.
struct Relay {
    url: String,
    line: watch::Sender<Line>,
}

impl Relay {
    async fn to(house: &House) -> Self {
        let address = house.url.strip_prefix("http://").expect("our own").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let (line, mut state) = watch::channel(Line::Whole);
        tokio::spawn(async move {
            let (mut near, _peer) = listener.accept().await.expect("a client");
            drop(listener);
            let mut far = TcpStream::connect(address).await.expect("a house");
            let broken = tokio::select! {
                _ended = tokio::io::copy_bidirectional(&mut near, &mut far) => return,
                broken = state.wait_for(|line| *line != Line::Whole) => broken.map_or(Line::Cut, |line| *line),
            };
            let _near = (broken == Line::Silent).then_some(near);
            // Hold the remaining sockets open until the test ends.
            state.wait_for(|_line| false).await.expect_err("the test has ended");
        });
        Self { url, line }
    }
}

#[tokio::test]
async fn a_lock_is_lost_with_its_connection_and_given_back() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let one = client(&[&relay.url, &house.url]).connect_stream().await.expect("connected");
    let held = one.lock(SPACE, "app/lock", TTL).await.expect("free");
    relay.line.send_replace(Line::Cut);
    timeout(SOON, held.lease().lost()).await.expect("before the next keepalive");
    let two = link(&house).await;
    let next = timeout(SOON, two.lock(SPACE, "app/lock", TTL)).await.expect("before its term ends");
    assert!(next.expect("handed over").token() > held.token());
}

#[tokio::test]
async fn a_lock_may_outlive_its_connection() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let one = client(&[&relay.url, &house.url]).connect_stream().await.expect("connected");
    let held = one.lock(SPACE, "app/lock", Hold::beyond_connection(TTL)).await.expect("free");
    let bound = one.lease(SPACE, "app", TTL).await.expect("granted");
    relay.line.send_replace(Line::Cut);
    timeout(SOON, bound.lost()).await.expect("it went with the connection");
    let (seat, _as_of) = one.seat(SPACE, SeatKind::Lock, "app/lock").await.expect("read");
    assert_eq!(seat.holder.expect("held still").token, held.token());
    tokio::select! {
        biased;
        () = held.lease().lost() => panic!("it was given up"),
        () = async {} => {}
    }
}

#[tokio::test]
async fn a_node_without_a_quorum_is_left_for_one_that_has_one() {
    let (cut_off, whole) = (House::open().await, House::open().await);
    let link = client(&[&cut_off.url, &whole.url]).connect_stream().await.expect("connected");
    let bound = link.lease(SPACE, "app", TTL).await.expect("granted");
    // A leader change must not cause a reconnect.
    cut_off.toy.refuse(Refusal::Unavailable("the leader changed".to_owned()));
    link.put(SPACE, "app/a", "0".into()).await.expect_err("this once");
    link.put(SPACE, "app/a", "0".into()).await.expect("by the same node");
    let no_quorum = || Refusal::Unavailable("no leader has a quorum".to_owned());
    (0..100).for_each(|_| cut_off.toy.refuse(no_quorum()));
    let refused = link.put(SPACE, "app/a", "1".into()).await.expect_err("it waited in vain");
    assert_eq!(refused.kind(), Some(ProblemKind::Unavailable));
    timeout(SOON, bound.lost()).await.expect("its connection is left");
    link.put(SPACE, "app/a", "1".into()).await.expect("by the other node");
    let asked = |request: &Request| format!("{request:?}").contains("app/a");
    assert!(whole.toy.inside().asked.iter().any(|(request, _within)| asked(request)));
}

#[tokio::test]
async fn a_lock_is_waited_for_over_another_connection() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let held = link(&house).await.lock(SPACE, "app/lock", TTL).await.expect("free");
    let two = client(&[&relay.url, &house.url]).connect_stream().await.expect("connected");
    let waiting = tokio::spawn(async move { two.lock(SPACE, "app/lock", TTL).await });
    let acquired = |count| {
        house.toy.until(move |inside| {
            let acts = inside.asked.iter().map(|(asked, _)| format!("{asked:?}"));
            acts.filter(|asked| asked.contains("Acquire")).count() == count
        })
    };
    acquired(2).await;
    relay.line.send_replace(Line::Cut);
    acquired(3).await;
    let first = held.token();
    held.release().await.expect("answered");
    assert!(waiting.await.expect("no panic").expect("handed over").token() > first);
}

#[tokio::test]
async fn a_lease_ends_with_its_term_though_no_answer_comes() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let link = client(&[&relay.url]).connect_stream().await.expect("connected");
    let long = link.lease(SPACE, "app", TTL).await.expect("granted");
    let short = link.lease(SPACE, "app", Duration::from_millis(500)).await.expect("granted");
    relay.line.send_replace(Line::Silent);
    tokio::select! {
        biased;
        () = long.lost() => panic!("the connection was given up first"),
        () = short.lost() => {}
    }
}

#[tokio::test]
async fn a_silent_node_is_left_for_another() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let link = client(&[&relay.url, &house.url]).connect_stream().await.expect("connected");
    relay.line.send_replace(Line::Silent);
    let put = timeout(SOON, link.put(SPACE, "app/a", "1".into())).await;
    assert_eq!(put.expect("soon").expect("by the other node").1, 1);
}

#[tokio::test]
async fn a_watch_from_now_on_misses_nothing_though_its_node_is_silent() {
    let house = House::open().await;
    let relay = Relay::to(&house).await;
    let one = client(&[&relay.url, &house.url]).connect_stream().await.expect("connected");
    let two = link(&house).await;
    relay.line.send_replace(Line::Silent);
    let subject = Subject::Prefix("app/".to_owned());
    let watch = KvWatch { namespace: SPACE.to_owned(), subject, after: None };
    let mut changes = one.watch(watch).await.expect("begun");
    two.put(SPACE, "app/a", "1".into()).await.expect("put");
    let seen = timeout(SOON, changes.next()).await.expect("told").expect("one").expect("sound");
    assert!(matches!(seen.what, What::Put(record) if record.version == 1));
}
