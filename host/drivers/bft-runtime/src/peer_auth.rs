//! Authenticated sessions between members: maps keys to nodes and verifies each frame.
//!
//! Each side of a connection sends a greeting with its keys, signed for its node id, and a random
//! nonce. Both derive shared session keys and tag each frame (see `signing`). A greeting that lacks
//! the receiver's nonce gets a reply, so the handshake completes despite loss or delay. Frames use
//! two separately ordered lanes, so that bulk data does not delay short frames.

#[cfg(test)]
mod compat_tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_bft::Message;
use quorate_signing::council::{Signer, VoteKey};
use quorate_signing::frame_auth::{ExchangeSecret, Greeting, Session, SessionContext, Tag};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Digest, Lane, NodeId, cbor};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The prefix that identifies council frames and their version.
pub(crate) const HEAD: [u8; 4] = *b"bft1";
/// Domain separator for deriving the key-exchange seed from the vote key's seed.
const LINK_LABEL: &[u8] = b"quorate link seed 1\n";

/// A source of random bytes.
pub type RandomSource = Arc<dyn Fn() -> [u8; 16] + Send + Sync>;

/// Random nonce chosen by one side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct Nonce(#[serde(with = "serde_bytes")] [u8; 16]);

#[derive(Serialize, Deserialize)]
enum Frame {
    /// The sender's greeting and nonce, and the receiver's nonce if known.
    #[serde(rename = "Greets")]
    Hello(Greeting, Nonce, Option<Nonce>),
    /// A message, with its sequence number and tag.
    #[serde(rename = "Says")]
    Message(u64, Tag, Bytes),
}

impl Frame {
    fn write(&self) -> Bytes {
        let mut frame = BytesMut::from(&HEAD[..]);
        cbor::append(&mut frame, self);
        frame.freeze()
    }
}

pub(crate) enum Received {
    /// An authenticated message from this member, in CBOR.
    Message(VoteKey, Bytes),
    Reply(Bytes),
    Nothing,
}

struct Peer {
    nonce: Nonce,
    line: Option<Established>,
}

struct Established {
    key: VoteKey,
    nonce: Nonce,
    /// Sessions for short frames and for long ones.
    lanes: [Session; 2],
}

pub(crate) struct Sessions {
    council: Digest,
    secret: ExchangeSecret,
    greeting: Greeting,
    random: RandomSource,
    peers: BTreeMap<NodeId, Peer>,
}

pub(crate) const fn lane_of(message: &Message) -> Lane {
    match message {
        Message::Vote(_) | Message::Status(_) | Message::Evidence(_) => Lane::Vote,
        Message::Commands(_)
        | Message::Reconfigure(_)
        | Message::Proposal { .. }
        | Message::CompactProposal { .. }
        | Message::Decided(_) => Lane::Append,
    }
}

const fn lane_idx(lane: Lane) -> Option<usize> {
    match lane {
        Lane::Vote => Some(0),
        Lane::Append => Some(1),
        Lane::Snapshot | Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => None,
    }
}

impl Sessions {
    pub(crate) fn new(
        seed: &[u8; 32],
        council: Digest,
        node: NodeId,
        random: RandomSource,
    ) -> Self {
        let secret =
            ExchangeSecret::from_seed(Digest::of(&Zeroizing::new([LINK_LABEL, seed].concat())).0);
        let greeting = Greeting::new(&Signer::from_seed(*seed), secret.key(), &council, node.0);
        Self { council, secret, greeting, random, peers: BTreeMap::new() }
    }

    /// Registers a new connection and returns the greeting to send on the vote lane.
    pub(crate) fn up(&mut self, node: NodeId) -> Bytes {
        let nonce = Nonce((self.random)());
        self.peers.insert(node, Peer { nonce, line: None });
        Frame::Hello(self.greeting, nonce, None).write()
    }

    pub(crate) fn down(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    pub(crate) fn node_of(&self, key: VoteKey) -> Option<NodeId> {
        self.holders(key).next()
    }

    /// All connected nodes that hold `key`. A stolen key has more than one.
    fn holders(&self, key: VoteKey) -> impl Iterator<Item = NodeId> {
        let holds = move |peer: &Peer| peer.line.as_ref().is_some_and(|line| line.key == key);
        self.peers.iter().filter(move |(_node, peer)| holds(peer)).map(|(node, _peer)| *node)
    }

    /// Builds a tagged frame for each connected node that holds the key `to`.
    pub(crate) fn frames_for(
        &mut self,
        to: VoteKey,
        lane: Lane,
        body: &Bytes,
    ) -> Vec<(NodeId, Bytes)> {
        let Some(lane_idx) = lane_idx(lane) else { return Vec::new() };
        let sessions =
            self.peers.iter_mut().filter_map(|(node, peer)| Some((*node, peer.line.as_mut()?)));
        let theirs = sessions.filter(|(_node, line)| line.key == to);
        let frame = |(node, line): (NodeId, &mut Established)| {
            let (number, tag) = line.lanes[lane_idx].tag(body);
            (node, Frame::Message(number, tag, body.clone()).write())
        };
        theirs.map(frame).collect()
    }

    /// Handles a frame that starts with [`HEAD`].
    pub(crate) fn receive(&mut self, from: NodeId, lane: Lane, frame: &[u8]) -> Received {
        let decoded = frame.strip_prefix(&HEAD).map(|rest| cbor::decode(rest, FRAME_BYTES_MAX));
        let (Some(Ok(decoded)), Some(lane_idx)) = (decoded, lane_idx(lane)) else {
            tracing::warn!(%from, "cannot decode a council frame");
            return Received::Nothing;
        };
        let Some(peer) = self.peers.get_mut(&from) else { return Received::Nothing };
        match decoded {
            Frame::Hello(greeting, nonce, known) => {
                if !greeting.verify(&self.council, from.0) {
                    tracing::warn!(%from, "council greeting rejected: wrong council or invalid signature");
                    return Received::Nothing;
                }
                let current = peer.line.as_ref().map(|line| (line.key, line.nonce));
                if current != Some((greeting.key, nonce)) {
                    let own = (self.greeting.key, peer.nonce.0);
                    let other = (greeting.key, nonce.0);
                    let session = |lane| {
                        let ctx = SessionContext { council: self.council, lane, own, other };
                        Session::new(&self.secret, greeting.exchange_key, &ctx)
                    };
                    let lanes = session(0).zip(session(1));
                    let key = greeting.key;
                    peer.line = lanes.map(|lanes| Established { key, nonce, lanes: lanes.into() });
                }
                if known == Some(peer.nonce) {
                    return Received::Nothing;
                }
                Received::Reply(Frame::Hello(self.greeting, peer.nonce, Some(nonce)).write())
            }
            Frame::Message(number, tag, body) => {
                let line = peer.line.as_mut();
                let checked =
                    line.map(|it| (it.key, it.lanes[lane_idx].check(number, &tag, &body)));
                match checked {
                    Some((key, Ok(()))) => Received::Message(key, body),
                    Some((key, Err(error))) => {
                        tracing::warn!(%from, %key, %error, "council frame failed authentication; dropped");
                        Received::Nothing
                    }
                    // The peer's greeting was lost.
                    None => Received::Reply(Frame::Hello(self.greeting, peer.nonce, None).write()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNCIL: Digest = Digest([5; 32]);

    fn ends() -> [Sessions; 2] {
        [1, 2].map(|node: u8| {
            let nonce = std::sync::atomic::AtomicU8::new(0);
            let random: RandomSource = Arc::new(move || {
                [node, nonce.fetch_add(1, std::sync::atomic::Ordering::Relaxed)]
                    .repeat(8)
                    .try_into()
                    .expect("16")
            });
            Sessions::new(&[node; 32], COUNCIL, NodeId(node.into()), random)
        })
    }

    fn key(seed: u8) -> VoteKey {
        Signer::from_seed([seed; 32]).key()
    }

    fn greet(ends: &mut [Sessions; 2], mut frames: Vec<(usize, Bytes)>) {
        let mut sent = 0;
        while let Some((to, frame)) = frames.pop() {
            sent += 1;
            assert!(sent < 10, "the handshake does not terminate");
            let from = NodeId(u64::try_from(2 - to).expect("small"));
            if let Received::Reply(answer) = ends[to].receive(from, Lane::Vote, &frame) {
                frames.push((1 - to, answer));
            }
        }
    }

    fn sent(ends: &mut [Sessions; 2], lane: Lane) -> Option<Bytes> {
        let frames = ends[0].frames_for(key(2), lane, &Bytes::from_static(b"body"));
        let [(NodeId(2), frame)] = frames.as_slice() else { return None };
        match ends[1].receive(NodeId(1), lane, frame) {
            Received::Message(from, body) if from == key(1) => Some(body),
            Received::Message(..) | Received::Reply(_) | Received::Nothing => None,
        }
    }

    #[test]
    fn handshake_survives_lost_greeting() {
        for lost in [None, Some(0), Some(1)] {
            let mut ends = ends();
            let first = ends[0].up(NodeId(2));
            let second = ends[1].up(NodeId(1));
            let frames = vec![(1, first), (0, second)];
            let arrive = frames.into_iter().enumerate().filter(|(at, _frame)| Some(*at) != lost);
            greet(&mut ends, arrive.map(|(_at, frame)| frame).collect());
            for lane in [Lane::Vote, Lane::Append, Lane::Vote] {
                assert_eq!(sent(&mut ends, lane).as_deref(), Some(&b"body"[..]), "{lost:?}");
            }
            // One side reconnects with a new nonce.
            let again = ends[0].up(NodeId(2));
            greet(&mut ends, vec![(1, again)]);
            assert!(sent(&mut ends, Lane::Append).is_some());
        }
    }

    #[test]
    fn relayed_or_replayed_frame_is_rejected() {
        let mut ends = ends();
        let first = ends[0].up(NodeId(2));
        let second = ends[1].up(NodeId(1));
        ends[1].up(NodeId(3));
        assert!(
            matches!(ends[1].receive(NodeId(3), Lane::Vote, &first), Received::Nothing),
            "relayed"
        );
        greet(&mut ends, vec![(1, first), (0, second)]);
        let frames = ends[0].frames_for(key(2), Lane::Vote, &Bytes::from_static(b"body"));
        let receive = |ends: &mut [Sessions; 2], from| {
            matches!(ends[1].receive(NodeId(from), Lane::Vote, &frames[0].1), Received::Message(..))
        };
        assert_eq!([3, 1, 1].map(|from| receive(&mut ends, from)), [false, true, false]);
        assert!(
            ends[0].frames_for(key(3), Lane::Vote, &Bytes::new()).is_empty(),
            "no node holds the key"
        );
    }
}
