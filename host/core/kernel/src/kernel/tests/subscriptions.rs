//! Subscriptions at the leader and at the reader's node. The tests count frames and bytes.

use quorate_types::Token;
use quorate_types::service::{
    EventQuery, Page, Publication, SUBSCRIPTION_WINDOW_BYTES, StreamId, Topic,
};
use quorate_types::task_event::NewEvent;

use super::*;
use crate::frame::stream::{StreamFrame, StreamItem};
use crate::frame::{CallFrame, Operation};
use crate::io::SubscriptionId;

const PEER: NodeId = NodeId(2);
const READER: SubscriptionId = SubscriptionId(9);

type Lease = (TaskId, Token);

fn leader(tasks: usize) -> (Harness, Vec<Lease>) {
    let mut env = Harness::with_agents(&[]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    let worker = env.register("echo");

    let lease = |_nth| {
        let timeouts = Timeouts { heartbeat_ms: Some(600_000), ..Timeouts::default() };
        let task = env.submit_spec(TaskSpec { timeouts, ..task("echo") });
        let poll = env.take(worker, 0);
        (task, env.leases(poll)[0].lease.token)
    };
    let leases = (0..tasks).map(lease).collect();
    (env, leases)
}

fn events_of(task: TaskId) -> Topic {
    let consistency = Consistency::Linearizable;
    let stream = StreamId::Task(task);
    Topic::Events(EventQuery { stream, turn: None, after: 0, waits: true, consistency })
}

fn publish((task, token): Lease, seq: u32, bytes: usize) -> Request {
    let events = vec![NewEvent { seq, data: vec![b'x'; bytes].into(), in_step: true }];
    op::publish_events(Publication { task, token, events, drops: Vec::new() }).request
}

fn subscribe_peer(env: &mut Harness, number: u64, task: TaskId) {
    let operation = Request::Subscribe(number, Box::new(events_of(task))).into();
    let group = Some(GroupId::SYSTEM);
    env.control(PEER, &ControlFrame::Request { id: number, group, operation, timeout_ms: 1_000 });
}

fn from_peer(env: &mut Harness, sent: u64, received: u64, items: Vec<(u64, StreamItem)>) {
    let frame = StreamFrame { sent, received, is_probe: false, items };
    let frame = frame::encode(&CallFrame::Streams(frame));
    env.feed(Input::Network(NetworkEvent::Frame { from: PEER, lane: Lane::Call, frame }));
}

fn sent_frames(env: &mut Harness) -> Vec<StreamFrame> {
    let frames = env.sent.extract_if(.., |(_to, lane, _frame)| *lane == Lane::Call);
    let decode = |(_to, _lane, frame): (_, _, Bytes)| {
        let Ok(CallFrame::Streams(frame)) = frame::decode(&frame) else { panic!("another frame") };
        frame
    };
    frames.map(decode).collect()
}

fn pages_for(frames: &[StreamFrame], number: u64) -> Vec<Result<Page, RequestError>> {
    let items = frames.iter().flat_map(|frame| &frame.items).filter(|item| item.0 == number);
    let page = |(_number, item): &(u64, StreamItem)| {
        if let StreamItem::Page(page) = item { Some(page.clone()) } else { None }
    };
    items.filter_map(page).collect()
}

fn size_of(pages: &[Result<Page, RequestError>]) -> u64 {
    pages.iter().map(|page| page.as_ref().expect("a page").size()).sum()
}

/// A node that follows `PEER`, with one subscription. Also returns its number.
fn follower() -> (Harness, u64) {
    let mut env = Harness::with_members(&[], &[NODE, PEER]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: Some(PEER), term: Term(1) });
    let topic = Box::new(events_of(TaskId::new(0, 1)));
    env.feed(Input::Subscribe { id: READER, topic, timeout: TIMEOUT });

    let [(id, number)] = subscribe_requests(&mut env)[..] else { panic!("one request") };
    env.control(PEER, &ControlFrame::Response { id, result: frame::reply(Reply::Done) });
    (env, number)
}

fn subscribe_requests(env: &mut Harness) -> Vec<(u64, u64)> {
    let subscribe = |frame| {
        let ControlFrame::Request { id, operation: Operation::Api(request), .. } = frame else {
            return None;
        };
        if let Request::Subscribe(number, _topic) = *request { Some((id, number)) } else { None }
    };
    env.take_frames().into_iter().filter_map(subscribe).collect()
}

fn empty_page() -> StreamItem {
    StreamItem::Page(Ok(Page::Events(Vec::new())))
}

#[test]
fn tokens_of_a_step_share_a_frame_and_idle_readers_cause_none() {
    let (mut env, leases) = leader(4);
    for (number, (task, _token)) in (0..).zip(&leases) {
        subscribe_peer(&mut env, number, *task);
    }
    assert_eq!(pages_for(&sent_frames(&mut env), 3), [Ok(Page::Events(Vec::new()))]);

    let request = |(nth, lease): (u64, &Lease)| Input::Request {
        id: ApiRequestId(1_000 + nth),
        request: publish(*lease, 1, 5),
        timeout: TIMEOUT,
    };
    env.feed_all((0..).zip(&leases).map(request).collect());
    let frames = sent_frames(&mut env);
    assert_eq!((frames.len(), frames[0].items.len()), (1, 4));

    env.advance(2 * SECOND + SECOND / 2);
    let probes = sent_frames(&mut env);
    assert!(probes.len() == 2 && probes.iter().all(|probe| probe.is_probe), "{probes:?}");

    from_peer(&mut env, 0, frames[0].sent, Vec::new());
    env.advance(8 * SECOND);
    assert!(sent_frames(&mut env).is_empty());
}

#[test]
fn idle_reader_sends_nothing_to_the_leader() {
    let (mut env, number) = follower();
    from_peer(&mut env, 1, 0, vec![(number, empty_page())]);

    env.advance(60 * SECOND);
    assert!(sent_frames(&mut env).is_empty() && subscribe_requests(&mut env).is_empty());
    assert_eq!(env.pages, [(READER, Ok(Page::Events(Vec::new())))]);
}

#[test]
fn stalled_reader_gets_one_window_and_delays_no_other() {
    const EVENTS: u32 = 200;
    let (mut env, leases) = leader(1);
    subscribe_peer(&mut env, 1, leases[0].0);
    subscribe_peer(&mut env, 2, leases[0].0);

    let mut frames = Vec::new();
    for seq in 1..=EVENTS {
        env.reply(publish(leases[0], seq, 4 << 10));
        frames.extend(sent_frames(&mut env));
        let read = StreamItem::Read(size_of(&pages_for(&frames, 2)));
        from_peer(&mut env, seq.into(), 0, vec![(2, read)]);
    }
    let stalled = size_of(&pages_for(&frames, 1));
    assert!(stalled < SUBSCRIPTION_WINDOW_BYTES + (5 << 10), "{stalled}");

    // The stalled reader goes on where it has stopped.
    let offsets = |frames: &[StreamFrame], number| -> Vec<u64> {
        let events = pages_for(frames, number).into_iter().flat_map(|page| {
            let Ok(Page::Events(events)) = page else { panic!("{page:?}") };
            events
        });
        events.map(|event| event.offset).collect()
    };
    assert_eq!(offsets(&frames, 2).len(), EVENTS as usize);
    for sent in 1..10 {
        let read = StreamItem::Read(size_of(&pages_for(&frames, 1)));
        from_peer(&mut env, u64::from(EVENTS) + sent, 0, vec![(1, read)]);
        frames.extend(sent_frames(&mut env));
    }
    assert_eq!(offsets(&frames, 1), offsets(&frames, 2));
}

#[test]
fn lost_page_ends_the_subscription_before_a_later_page_is_shown() {
    for later in [true, false] {
        let (mut env, number) = follower();
        let items = if later { vec![(number, empty_page())] } else { Vec::new() };
        from_peer(&mut env, 1 + u64::from(later), 0, items);

        let ended = matches!(env.pages[..], [(READER, Err(RequestError::Unavailable(_)))]);
        assert!(ended, "{:?}", env.pages);
        assert!(matches!(sent_frames(&mut env)[0].items[0], (_, StreamItem::Cancel)));
    }
}

#[test]
fn lost_report_ends_the_subscription_instead_of_stalling_it() {
    let (mut env, leases) = leader(1);
    subscribe_peer(&mut env, 1, leases[0].0);
    sent_frames(&mut env);

    from_peer(&mut env, 1, 1, Vec::new());
    env.reply(publish(leases[0], 1, 5));
    let pages = pages_for(&sent_frames(&mut env), 1);
    assert!(matches!(pages[..], [Err(RequestError::Unavailable(_))]), "{pages:?}");
}

#[test]
fn peer_that_missed_a_disconnection_learns_of_it() {
    let (mut env, leases) = leader(1);
    subscribe_peer(&mut env, 1, leases[0].0);
    let known = sent_frames(&mut env)[0].sent;

    let how = quorate_types::DisconnectReason::Closed;
    env.feed(Input::Network(NetworkEvent::PeerDown(PEER, how)));
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    let frames = sent_frames(&mut env);
    assert!(frames[0].is_probe && frames[0].sent > known, "{frames:?}");
}

#[test]
fn new_leader_ends_the_subscription_and_the_old_one_is_not_heard() {
    let (mut env, number) = follower();
    env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: None, term: Term(2) });
    from_peer(&mut env, 1, 0, vec![(number, empty_page())]);
    assert!(matches!(env.pages[..], [(READER, Err(RequestError::Unavailable(_)))]));
}

#[test]
fn reader_that_has_left_or_seen_the_end_gets_no_more() {
    let (mut env, leases) = leader(1);
    let (task, token) = leases[0];
    for id in [SubscriptionId(1), READER] {
        env.feed(Input::Subscribe { id, topic: Box::new(events_of(task)), timeout: TIMEOUT });
    }
    env.feed(Input::Unsubscribe(SubscriptionId(1)));
    env.pages.clear();

    env.reply(Request::Complete(task, token, Payload::default()));
    env.submit("echo");
    let [(READER, Ok(page))] = &env.pages[..] else { panic!("{:?}", env.pages) };
    assert!(events_of(task).ends_with(page));
}
