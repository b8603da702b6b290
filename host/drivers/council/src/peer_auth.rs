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
use quorate_proof::council::{Signer, VoteKey};
use quorate_proof::frame_auth::{Greeting, Line, LinkSecret, Session, Tag};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Digest, Lane, NodeId, cbor};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The prefix that identifies council frames and their version.
pub(crate) const HEAD: [u8; 4] = *b"bft1";
/// Domain separator for deriving the key-exchange seed from the vote key's seed.
const LINK_LABEL: &[u8] = b"quorate link seed 1\n";

/// A source of random bytes.
pub type Draw = Arc<dyn Fn() -> [u8; 16] + Send + Sync>;

/// Random nonce chosen by one side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct Drawn(#[serde(with = "serde_bytes")] [u8; 16]);

#[derive(Serialize, Deserialize)]
enum Word {
    /// The sender's greeting and nonce, and the receiver's nonce if known.
    Greets(Greeting, Drawn, Option<Drawn>),
    /// A message, with its sequence number and tag.
    Says(u64, Tag, Bytes),
}

impl Word {
    fn write(&self) -> Bytes {
        let mut frame = BytesMut::from(&HEAD[..]);
        cbor::append(&mut frame, self);
        frame.freeze()
    }
}

/// The result of receiving a frame.
pub(crate) enum Heard {
    /// An authenticated message from this member, in CBOR.
    Message(VoteKey, Bytes),
    /// A handshake frame to send back.
    Answer(Bytes),
    Nothing,
}

struct Peer {
    drawn: Drawn,
    line: Option<Open>,
}

struct Open {
    key: VoteKey,
    drawn: Drawn,
    /// Sessions for short frames and for long ones.
    lanes: [Session; 2],
}

/// The peer sessions of one member or follower.
pub(crate) struct Lines {
    council: Digest,
    secret: LinkSecret,
    greeting: Greeting,
    draw: Draw,
    peers: BTreeMap<NodeId, Peer>,
}

/// The lane that carries a message.
pub(crate) const fn lane_of(message: &Message) -> Lane {
    match message {
        Message::Vote(_) | Message::Status(_) | Message::Lie(_) => Lane::Vote,
        Message::Commands(_)
        | Message::Amend(_)
        | Message::Proposal { .. }
        | Message::Outline { .. }
        | Message::Decided(_) => Lane::Append,
    }
}

/// The index of a lane's session.
const fn place(lane: Lane) -> Option<usize> {
    match lane {
        Lane::Vote => Some(0),
        Lane::Append => Some(1),
        Lane::Snapshot | Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => None,
    }
}

impl Lines {
    pub(crate) fn new(seed: &[u8; 32], council: Digest, node: NodeId, draw: Draw) -> Self {
        let secret =
            LinkSecret::from_seed(Digest::of(&Zeroizing::new([LINK_LABEL, seed].concat())).0);
        let greeting = Greeting::new(&Signer::from_seed(*seed), secret.key(), &council, node.0);
        Self { council, secret, greeting, draw, peers: BTreeMap::new() }
    }

    /// Registers a new connection and returns the greeting to send on the vote lane.
    pub(crate) fn up(&mut self, node: NodeId) -> Bytes {
        let drawn = Drawn((self.draw)());
        self.peers.insert(node, Peer { drawn, line: None });
        Word::Greets(self.greeting, drawn, None).write()
    }

    pub(crate) fn gone(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// The connected node that holds `key`, if any.
    pub(crate) fn node_of(&self, key: VoteKey) -> Option<NodeId> {
        self.speakers(key).next()
    }

    /// All connected nodes that hold `key`. A stolen key has more than one.
    fn speakers(&self, key: VoteKey) -> impl Iterator<Item = NodeId> {
        let speaks = move |peer: &Peer| peer.line.as_ref().is_some_and(|line| line.key == key);
        self.peers.iter().filter(move |(_node, peer)| speaks(peer)).map(|(node, _peer)| *node)
    }

    /// Builds a tagged frame for each connected node that holds the key `to`.
    pub(crate) fn say(&mut self, to: VoteKey, lane: Lane, body: &Bytes) -> Vec<(NodeId, Bytes)> {
        let Some(place) = place(lane) else { return Vec::new() };
        let lines =
            self.peers.iter_mut().filter_map(|(node, peer)| Some((*node, peer.line.as_mut()?)));
        let theirs = lines.filter(|(_node, line)| line.key == to);
        let frame = |(node, line): (NodeId, &mut Open)| {
            let (number, tag) = line.lanes[place].tag(body);
            (node, Word::Says(number, tag, body.clone()).write())
        };
        theirs.map(frame).collect()
    }

    /// Handles a frame that starts with [`HEAD`].
    pub(crate) fn hear(&mut self, from: NodeId, lane: Lane, frame: &[u8]) -> Heard {
        let word = frame.strip_prefix(&HEAD).map(|word| cbor::decode(word, FRAME_BYTES_MAX));
        let (Some(Ok(word)), Some(place)) = (word, place(lane)) else {
            tracing::warn!(%from, "cannot decode a council frame");
            return Heard::Nothing;
        };
        let Some(peer) = self.peers.get_mut(&from) else { return Heard::Nothing };
        match word {
            Word::Greets(greeting, drawn, known) => {
                if !greeting.is_true(&self.council, from.0) {
                    tracing::warn!(%from, "council greeting rejected: wrong council or invalid signature");
                    return Heard::Nothing;
                }
                if peer
                    .line
                    .as_ref()
                    .is_none_or(|line| (line.key, line.drawn) != (greeting.key, drawn))
                {
                    let own = (self.greeting.key, peer.drawn.0);
                    let other = (greeting.key, drawn.0);
                    let session = |lane| {
                        let line = Line { council: self.council, lane, own, other };
                        Session::new(&self.secret, greeting.link, &line)
                    };
                    let lanes = session(0).zip(session(1));
                    peer.line = lanes.map(|(short, long)| Open {
                        key: greeting.key,
                        drawn,
                        lanes: [short, long],
                    });
                }
                if known == Some(peer.drawn) {
                    return Heard::Nothing;
                }
                Heard::Answer(Word::Greets(self.greeting, peer.drawn, Some(drawn)).write())
            }
            Word::Says(number, tag, body) => {
                let told = peer
                    .line
                    .as_mut()
                    .map(|line| (line.key, line.lanes[place].check(number, &tag, &body)));
                match told {
                    Some((key, Ok(()))) => Heard::Message(key, body),
                    Some((key, Err(error))) => {
                        tracing::warn!(%from, %key, %error, "council frame failed authentication; dropped");
                        Heard::Nothing
                    }
                    // The peer's greeting was lost.
                    None => Heard::Answer(Word::Greets(self.greeting, peer.drawn, None).write()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNCIL: Digest = Digest([5; 32]);

    /// The sessions of nodes 1 and 2.
    fn ends() -> [Lines; 2] {
        [1, 2].map(|node: u8| {
            let drawn = std::sync::atomic::AtomicU8::new(0);
            let draw: Draw = Arc::new(move || {
                [node, drawn.fetch_add(1, std::sync::atomic::Ordering::Relaxed)]
                    .repeat(8)
                    .try_into()
                    .expect("16")
            });
            Lines::new(&[node; 32], COUNCIL, NodeId(node.into()), draw)
        })
    }

    fn key(seed: u8) -> VoteKey {
        Signer::from_seed([seed; 32]).key()
    }

    /// Delivers greetings until the handshake is complete.
    fn greet(ends: &mut [Lines; 2], mut frames: Vec<(usize, Bytes)>) {
        let mut said = 0;
        while let Some((to, frame)) = frames.pop() {
            said += 1;
            assert!(said < 10, "the handshake does not terminate");
            let from = NodeId(u64::try_from(2 - to).expect("small"));
            if let Heard::Answer(answer) = ends[to].hear(from, Lane::Vote, &frame) {
                frames.push((1 - to, answer));
            }
        }
    }

    fn said(ends: &mut [Lines; 2], lane: Lane) -> Option<Bytes> {
        let frames = ends[0].say(key(2), lane, &Bytes::from_static(b"word"));
        let [(NodeId(2), frame)] = frames.as_slice() else { return None };
        match ends[1].hear(NodeId(1), lane, frame) {
            Heard::Message(from, body) if from == key(1) => Some(body),
            Heard::Message(..) | Heard::Answer(_) | Heard::Nothing => None,
        }
    }

    #[test]
    fn members_know_each_other_whichever_greeting_is_lost() {
        for lost in [None, Some(0), Some(1)] {
            let mut ends = ends();
            let first = ends[0].up(NodeId(2));
            let second = ends[1].up(NodeId(1));
            let frames = vec![(1, first), (0, second)];
            let arrive = frames.into_iter().enumerate().filter(|(at, _frame)| Some(*at) != lost);
            greet(&mut ends, arrive.map(|(_at, frame)| frame).collect());
            for lane in [Lane::Vote, Lane::Append, Lane::Vote] {
                assert_eq!(said(&mut ends, lane).as_deref(), Some(&b"word"[..]), "{lost:?}");
            }
            // One side reconnects with a new nonce.
            let again = ends[0].up(NodeId(2));
            greet(&mut ends, vec![(1, again)]);
            assert!(said(&mut ends, Lane::Append).is_some());
        }
    }

    #[test]
    fn a_frame_of_another_node_or_a_second_time_is_nobodys() {
        let mut ends = ends();
        let first = ends[0].up(NodeId(2));
        let second = ends[1].up(NodeId(1));
        ends[1].up(NodeId(3));
        assert!(matches!(ends[1].hear(NodeId(3), Lane::Vote, &first), Heard::Nothing), "relayed");
        greet(&mut ends, vec![(1, first), (0, second)]);
        let frames = ends[0].say(key(2), Lane::Vote, &Bytes::from_static(b"word"));
        let hear = |ends: &mut [Lines; 2], from| {
            matches!(ends[1].hear(NodeId(from), Lane::Vote, &frames[0].1), Heard::Message(..))
        };
        assert_eq!([3, 1, 1].map(|from| hear(&mut ends, from)), [false, true, false]);
        assert!(ends[0].say(key(3), Lane::Vote, &Bytes::new()).is_empty(), "no node holds the key");
    }
}
