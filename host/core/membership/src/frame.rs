//! Wire format of the gossip lane.
//!
//! A frame is a CBOR array of kind, version and body; a body is an array with numbered fields. An
//! oversized frame is rejected before any allocation.

use bytes::Bytes;
use minicbor::{Decode, Decoder, Encode, Encoder};
use quorate_types::NodeId;
use quorate_types::limits::FRAME_BYTES_MAX;

use crate::config::MEMBERS_MAX;
use crate::record::VALUE_BYTES_MAX;
use crate::table::{Delta, DeltaFault, Table};

/// Maximum size of a gossip frame in bytes. Small, so that a ping never queues behind much data.
pub const GOSSIP_FRAME_BYTES_MAX: usize = 64 << 10;

/// An encoded record without its body: array 1, counter 9, kind 3, id 9, length 3.
const RECORD_BYTES: usize = 25;
/// An encoded delta without its records: array 1, four numbers of 9, length 5.
const DELTA_BYTES: usize = 42;
/// The frame around deltas: array 1, kind and version 3 each, body 1, length 5.
const HEAD_BYTES: usize = 13;
/// One owner in a digest: array 1, three numbers of 9.
const DIGEST_ENTRY_BYTES: usize = 28;

const _: () = assert!(GOSSIP_FRAME_BYTES_MAX <= FRAME_BYTES_MAX);
const _: () = assert!(HEAD_BYTES + 1 + MEMBERS_MAX * DIGEST_ENTRY_BYTES <= GOSSIP_FRAME_BYTES_MAX);
const _: () =
    assert!(HEAD_BYTES + DELTA_BYTES + RECORD_BYTES + VALUE_BYTES_MAX < GOSSIP_FRAME_BYTES_MAX);

/// The frame format version, encoded after the kind.
pub const FRAME_VERSION: u16 = 1;

/// Frame kinds. Numbers are never reused.
mod kind {
    pub(super) const PING: u16 = 1;
    pub(super) const ACK: u16 = 2;
    pub(super) const PING_REQ: u16 = 3;
    pub(super) const PING_REQ_REPLY: u16 = 4;
    pub(super) const PUSH: u16 = 5;
    pub(super) const DIGEST: u16 = 6;
    pub(super) const RELAY: u16 = 7;
}

/// A frame that was rejected in whole or in part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("gossip frame from {from}: {fault}")]
pub struct FrameError {
    /// The sender.
    pub from: NodeId,
    /// The cause.
    pub fault: FrameFault,
}

/// The reason for rejecting a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFault {
    /// The sender is not a member.
    #[error("the sender is not a peer")]
    UnknownSender,
    /// The frame exceeds the size limit.
    #[error("{bytes} bytes exceed the limit of {GOSSIP_FRAME_BYTES_MAX}")]
    TooLarge {
        /// The frame's size.
        bytes: usize,
    },
    /// The bytes are not a gossip frame.
    #[error("malformed frame: {0}")]
    Malformed(String),
    /// The kind or version is unknown, possibly from a newer binary.
    #[error("unknown frame kind {kind} version {version}")]
    Unknown {
        /// The kind.
        kind: u16,
        /// The version.
        version: u16,
    },
    /// The sender pushed another node's records as its own.
    #[error("pushed records belong to another node, {owner}")]
    NotTheOwner {
        /// The records' owner.
        owner: NodeId,
    },
    /// A delta is invalid. The frame's other deltas are still merged.
    #[error("records of {owner}: {fault}")]
    Delta {
        /// The claimed owner.
        owner: NodeId,
        /// The cause.
        fault: DeltaFault,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Nonce {
    #[n(0)]
    pub(crate) nonce: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PingReq {
    #[n(0)]
    pub(crate) nonce: u64,
    #[n(1)]
    pub(crate) target: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PingReqReply {
    #[n(0)]
    pub(crate) nonce: u64,
    #[n(1)]
    pub(crate) target: u64,
    #[n(2)]
    pub(crate) reached: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DigestEntry {
    #[n(0)]
    pub(crate) owner: u64,
    #[n(1)]
    pub(crate) incarnation: u64,
    #[n(2)]
    pub(crate) seen: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Digest {
    /// Whether the receiver should reply with its own digest if it is behind.
    #[n(0)]
    pub(crate) reply: bool,
    #[n(1)]
    pub(crate) known: Vec<DigestEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Deltas<'b> {
    #[b(0)]
    pub(crate) deltas: Vec<Delta<'b>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message<'b> {
    Ping(Nonce),
    Ack(Nonce),
    /// A request to ping a third node (SWIM's ping-req).
    PingReq(PingReq),
    /// The result of a ping-req: an ack, or Lifeguard's nack.
    PingReqReply(PingReqReply),
    /// Changes of the sender's own records.
    Push(Deltas<'b>),
    /// The sender's version of each owner's records.
    Digest(Digest),
    /// Other owners' records that the receiver lacks.
    Relay(Deltas<'b>),
}

impl Message<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Ping(body) => frame(kind::PING, body),
            Self::Ack(body) => frame(kind::ACK, body),
            Self::PingReq(body) => frame(kind::PING_REQ, body),
            Self::PingReqReply(body) => frame(kind::PING_REQ_REPLY, body),
            Self::Push(body) => frame(kind::PUSH, body),
            Self::Digest(body) => frame(kind::DIGEST, body),
            Self::Relay(body) => frame(kind::RELAY, body),
        }
    }
}

fn frame<T: Encode<()>>(kind: u16, body: &T) -> Bytes {
    let mut encoder = Encoder::new(Vec::new());
    let written = encoder
        .array(3)
        .and_then(|encoder| encoder.u16(kind))
        .and_then(|encoder| encoder.u16(FRAME_VERSION))
        .and_then(|encoder| encoder.encode(body))
        .map(drop);
    if let Err(error) = written {
        unreachable!("writing to a Vec cannot fail: {error}");
    }
    let bytes = encoder.into_writer();
    assert!(bytes.len() <= GOSSIP_FRAME_BYTES_MAX, "a frame of {} bytes", bytes.len());
    bytes.into()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Message<'_>, FrameFault> {
    if bytes.len() > GOSSIP_FRAME_BYTES_MAX {
        return Err(FrameFault::TooLarge { bytes: bytes.len() });
    }
    let mut decoder = Decoder::new(bytes);
    let (kind, version) = head(&mut decoder)?;
    if version != FRAME_VERSION {
        return Err(FrameFault::Unknown { kind, version });
    }
    let message = match kind {
        kind::PING => Message::Ping(body(&mut decoder)?),
        kind::ACK => Message::Ack(body(&mut decoder)?),
        kind::PING_REQ => Message::PingReq(body(&mut decoder)?),
        kind::PING_REQ_REPLY => Message::PingReqReply(body(&mut decoder)?),
        kind::PUSH => Message::Push(body(&mut decoder)?),
        kind::DIGEST => Message::Digest(body(&mut decoder)?),
        kind::RELAY => Message::Relay(body(&mut decoder)?),
        _newer => return Err(FrameFault::Unknown { kind, version }),
    };
    if decoder.position() != bytes.len() {
        return Err(FrameFault::Malformed("bytes follow its end".to_owned()));
    }
    Ok(message)
}

fn malformed(error: minicbor::decode::Error) -> FrameFault {
    FrameFault::Malformed(error.to_string())
}

fn head(decoder: &mut Decoder<'_>) -> Result<(u16, u16), FrameFault> {
    match decoder.array().map_err(malformed)? {
        Some(3) => {}
        Some(_) | None => return Err(FrameFault::Malformed("not an array of three".to_owned())),
    }
    Ok((decoder.u16().map_err(malformed)?, decoder.u16().map_err(malformed)?))
}

fn body<'b, T: Decode<'b, ()>>(decoder: &mut Decoder<'b>) -> Result<T, FrameFault> {
    decoder.decode().map_err(malformed)
}

/// Packs deltas into as few frames as the size limit allows.
#[derive(Debug)]
pub(crate) struct FramePacker<'t> {
    full: Vec<Vec<Delta<'t>>>,
    open: Vec<Delta<'t>>,
    open_bytes: usize,
    frames_max: usize,
}

impl<'t> FramePacker<'t> {
    /// Records that do not fit into `frames_max` frames are left for a later exchange.
    pub(crate) fn new(frames_max: usize) -> Self {
        Self { full: Vec::new(), open: Vec::new(), open_bytes: HEAD_BYTES, frames_max }
    }

    /// Adds the changes to `table` after `since`. Returns false once the frames are used up.
    pub(crate) fn add(&mut self, owner: NodeId, table: &'t Table, since: u64) -> bool {
        let seen = table.seen();
        let incarnation = seen.incarnation.0;
        let mut delta =
            Delta { owner: owner.0, incarnation, since, upto: since, records: Vec::new() };
        let mut delta_bytes = DELTA_BYTES;
        for record in table.after(since) {
            let record_bytes = RECORD_BYTES + record.value.map_or(0, <[u8]>::len);
            if self.open_bytes + delta_bytes + record_bytes > GOSSIP_FRAME_BYTES_MAX {
                let upto = delta.upto;
                let next = Delta { since: upto, records: Vec::new(), ..delta };
                if !delta.records.is_empty() {
                    self.open.push(delta);
                }
                delta = next;
                delta_bytes = DELTA_BYTES;
                if !self.close() {
                    return false;
                }
            }
            delta_bytes += record_bytes;
            // The table has gaps beyond `seen`, which the watermark must not hide.
            delta.upto = record.counter.min(seen.counter).max(delta.upto);
            delta.records.push(record);
        }
        if self.open_bytes + delta_bytes > GOSSIP_FRAME_BYTES_MAX && !self.close() {
            return false;
        }
        delta.upto = seen.counter.max(delta.upto);
        self.open.push(delta);
        self.open_bytes += delta_bytes;
        true
    }

    fn close(&mut self) -> bool {
        if !self.open.is_empty() {
            self.full.push(std::mem::take(&mut self.open));
        }
        self.open_bytes = HEAD_BYTES;
        self.full.len() < self.frames_max
    }

    /// The frames, to be sent in this order.
    pub(crate) fn finish(mut self) -> impl Iterator<Item = Deltas<'t>> {
        self.close();
        self.full.into_iter().map(|deltas| Deltas { deltas })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Key;
    use quorate_types::Incarnation;

    fn table(records: u64, body: usize) -> Table {
        let mut table = Table::new(Incarnation(1));
        for id in 0..records {
            table.write(Key::extension(id), Some(&vec![7; body])).unwrap();
        }
        table
    }

    #[test]
    fn every_message_round_trips() {
        let owned = table(3, 5);
        let mut packer = FramePacker::new(1);
        assert!(packer.add(NodeId(4), &owned, 1));
        let deltas = packer.finish().next().unwrap();
        assert_eq!(deltas.deltas[0].records.len(), 2, "those after the first");
        let known = vec![DigestEntry { owner: 1, incarnation: 2, seen: 3 }];
        for message in [
            Message::Ping(Nonce { nonce: 1 }),
            Message::Ack(Nonce { nonce: u64::MAX }),
            Message::PingReq(PingReq { nonce: 2, target: 9 }),
            Message::PingReqReply(PingReqReply { nonce: 2, target: 9, reached: true }),
            Message::Push(deltas.clone()),
            Message::Digest(Digest { reply: true, known }),
            Message::Relay(deltas),
        ] {
            assert_eq!(decode(&message.encode()), Ok(message));
        }
    }

    #[test]
    fn large_table_splits_into_contiguous_deltas() {
        let owned = table(900, 1000);
        let mut packer = FramePacker::new(usize::MAX);
        assert!(packer.add(NodeId(4), &owned, 0));
        let mut copy = Table::default();
        let mut frames = 0;
        for deltas in packer.finish() {
            let frame = Message::Push(deltas.clone()).encode();
            assert!(frame.len() > GOSSIP_FRAME_BYTES_MAX / 4, "frames are filled");
            for delta in &deltas.deltas {
                assert_eq!(delta.since, copy.seen().counter);
                copy.merge(delta);
            }
            frames += 1;
        }
        assert_eq!(frames, 15);
        assert_eq!(copy, owned);
    }

    #[test]
    fn relayed_watermark_stops_at_gap() {
        let owned = table(6, 5);
        let mut gapped = Table::default();
        for (since, records) in [(0, 2), (4, 6)] {
            let mut packer = FramePacker::new(1);
            packer.add(NodeId(4), &owned, since);
            let mut deltas = packer.finish().next().unwrap();
            deltas.deltas[0].records.retain(|record| record.counter <= records);
            deltas.deltas[0].upto = records;
            gapped.merge(&deltas.deltas[0]);
        }
        let mut packer = FramePacker::new(1);
        packer.add(NodeId(4), &gapped, 0);
        let relayed = packer.finish().next().unwrap();
        let counters: Vec<u64> = relayed.deltas[0].records.iter().map(|it| it.counter).collect();
        assert_eq!((counters, relayed.deltas[0].upto), (vec![1, 2, 5, 6], 2));
    }

    #[test]
    fn frame_budget_truncates_delta_at_resumable_point() {
        let owned = table(900, 1000);
        let mut copy = Table::default();
        for _round in 0..8 {
            let mut packer = FramePacker::new(2);
            packer.add(NodeId(4), &owned, copy.seen().counter);
            let frames: Vec<_> = packer.finish().collect();
            assert!(frames.len() <= 2);
            for delta in frames.iter().flat_map(|frame| &frame.deltas) {
                copy.merge(delta);
            }
        }
        assert_eq!(copy, owned);
    }

    #[test]
    fn invalid_frames_report_their_fault() {
        let good = Message::Ping(Nonce { nonce: 300 }).encode();
        for cut in 0..good.len() {
            assert!(matches!(decode(&good[..cut]), Err(FrameFault::Malformed(_))), "cut at {cut}");
        }
        let mut longer = good.to_vec();
        longer.push(0);
        assert!(matches!(decode(&longer), Err(FrameFault::Malformed(_))));
        let mut newer = good.to_vec();
        newer[2] = 2;
        assert_eq!(decode(&newer), Err(FrameFault::Unknown { kind: 1, version: 2 }));
        let vast = vec![0; GOSSIP_FRAME_BYTES_MAX + 1];
        assert_eq!(decode(&vast), Err(FrameFault::TooLarge { bytes: vast.len() }));
        // An array that claims 2^32 records allocates none of them.
        let claim = b"\x83\x05\x01\x81\x9a\xff\xff\xff\xff";
        assert!(matches!(decode(claim), Err(FrameFault::Malformed(_))));
    }
}
