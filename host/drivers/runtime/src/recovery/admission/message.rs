//! The wire format of admission messages.
//!
//! They are short frames on the `Control` lane, whose magic prefix distinguishes them from the
//! kernel's CBOR frames. Numbers are big-endian. Frames omit the generation if it is the first.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_storage::{ClaimVerdict, DirectoryId, VoterClaim};
use quorate_types::Generation;

use crate::discovery;

/// Magic prefix and version. As CBOR, the first byte would start a four-byte string.
const MAGIC: [u8; 4] = *b"dir2";
const MAGIC_WITH_GENERATION: [u8; 4] = *b"dir3";
const CLUSTER_PREFIX: [u8; 5] = discovery::frame_prefix(discovery::CLUSTER);
const GENERATION_BYTES: usize = 4 + 16;
/// The generation number sent by a joining node that has not learned one yet.
const UNKNOWN: u32 = u32::MAX;
const CLAIM_BYTES: usize = 16 + 3 * 8;
const CLAIM_FRAME_BYTES: usize = MAGIC.len() + GENERATION_BYTES + 1 + CLAIM_BYTES;
pub(super) const MESSAGE_BYTES_MAX: usize = CLAIM_FRAME_BYTES + 8 + 1;

pub(super) fn encode_cluster(id: &str) -> Bytes {
    [&CLUSTER_PREFIX[..], id.as_bytes()].concat().into()
}

pub(super) fn decode_cluster(frame: &[u8]) -> Option<&str> {
    std::str::from_utf8(frame.strip_prefix(&CLUSTER_PREFIX)?).ok()
}

/// Whether a control frame can neither stop nor fence a node of generation `own`. It then only
/// presents its sender or accepts this node, or is no admission message.
pub(crate) fn is_harmless(frame: &[u8], own: Option<Generation>) -> bool {
    Envelope::read(frame).is_none_or(|Envelope { generation, message }| {
        (generation.is_none() || generation == own)
            && matches!(
                message,
                Message::Claim(_) | Message::Response { verdict: ClaimVerdict::Valid, .. }
            )
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The sender's claim about its data directory.
    Claim(VoterClaim),
    /// The verdict on the claim of process `boot`, with the record that it was checked against.
    Response { boot: u64, verdict: ClaimVerdict, known: VoterClaim },
    /// Tells members that their generation continues beside this later one.
    Continues { beside: Generation },
}

/// A message and its sender's generation, which a joining node may not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) generation: Option<Generation>,
    pub(super) message: Message,
}

impl Envelope {
    pub(super) fn write(self) -> Bytes {
        let mut out = BytesMut::with_capacity(MESSAGE_BYTES_MAX);
        match self.generation {
            Some(Generation::FIRST) => out.put_slice(&MAGIC),
            named => {
                out.put_slice(&MAGIC_WITH_GENERATION);
                put_generation(&mut out, named.unwrap_or(Generation { number: UNKNOWN, nonce: 0 }));
            }
        }
        match self.message {
            Message::Claim(claim) => {
                out.put_u8(b'?');
                put_claim(&mut out, &claim);
            }
            Message::Response { boot, verdict, known } => {
                out.put_u8(b'!');
                put_claim(&mut out, &known);
                out.put_u64(boot);
                out.put_u8(number(verdict));
            }
            Message::Continues { beside } => {
                out.put_u8(b'=');
                put_generation(&mut out, beside);
            }
        }
        out.freeze()
    }

    pub(super) fn read(frame: &[u8]) -> Option<Self> {
        let (generation, rest) = match frame.strip_prefix(&MAGIC) {
            Some(rest) => (Some(Generation::FIRST), rest),
            None => {
                let rest = frame.strip_prefix(&MAGIC_WITH_GENERATION)?;
                let (mut named, rest) = rest.split_at_checked(GENERATION_BYTES)?;
                let generation = get_generation(&mut named);
                ((generation.number != UNKNOWN).then_some(generation), rest)
            }
        };
        let (kind, mut rest) = rest.split_first()?;
        let message = match (kind, rest.len()) {
            (b'?', CLAIM_BYTES) => Message::Claim(get_claim(&mut rest)),
            (b'!', len) if len == CLAIM_BYTES + 8 + 1 => {
                let known = get_claim(&mut rest);
                let boot = rest.get_u64();
                Message::Response { boot, verdict: verdict(rest.get_u8())?, known }
            }
            (b'=', GENERATION_BYTES) => Message::Continues { beside: get_generation(&mut rest) },
            _unknown => return None,
        };
        Some(Self { generation, message })
    }
}

fn put_generation(out: &mut BytesMut, generation: Generation) {
    out.put_u32(generation.number);
    out.put_u128(generation.nonce);
}

/// The caller has checked the length.
fn get_generation(rest: &mut &[u8]) -> Generation {
    Generation { number: rest.get_u32(), nonce: rest.get_u128() }
}

fn put_claim(out: &mut BytesMut, claim: &VoterClaim) {
    out.put_slice(&claim.directory.0);
    out.put_u64(claim.boot_count);
    out.put_u64(claim.boot_id);
    out.put_u64(claim.position);
}

/// The caller has checked the length.
fn get_claim(rest: &mut &[u8]) -> VoterClaim {
    let mut directory = [0; 16];
    rest.copy_to_slice(&mut directory);
    VoterClaim {
        directory: DirectoryId(directory),
        boot_count: rest.get_u64(),
        boot_id: rest.get_u64(),
        position: rest.get_u64(),
    }
}

const VERDICTS: [ClaimVerdict; 5] = [
    ClaimVerdict::Valid,
    ClaimVerdict::OtherDirectory,
    ClaimVerdict::Stale,
    ClaimVerdict::Duplicate,
    ClaimVerdict::OtherGeneration,
];

const fn number(verdict: ClaimVerdict) -> u8 {
    match verdict {
        ClaimVerdict::Valid => 0,
        ClaimVerdict::OtherDirectory => 1,
        ClaimVerdict::Stale => 2,
        ClaimVerdict::Duplicate => 3,
        ClaimVerdict::OtherGeneration => 4,
    }
}

fn verdict(number: u8) -> Option<ClaimVerdict> {
    VERDICTS.get(usize::from(number)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_differ_from_kernel_frames() {
        let known = VoterClaim {
            directory: DirectoryId([7; 16]),
            boot_count: 3,
            boot_id: 1 << 63,
            position: 5,
        };
        let responses = VERDICTS.map(|verdict| Message::Response { boot: 9, verdict, known });
        let continues = Message::Continues { beside: Generation::FIRST.next(u128::MAX) };
        let fragments = responses.into_iter().chain([Message::Claim(known), continues]);
        let generations = [Some(Generation::FIRST), Some(Generation::FIRST.next(5)), None];
        for envelope in fragments
            .flat_map(|message| generations.map(|generation| Envelope { generation, message }))
        {
            let frame = envelope.write();
            assert!(frame.len() <= MESSAGE_BYTES_MAX);
            assert_eq!(Envelope::read(&frame), Some(envelope));
            let is_greeting = [Message::Claim(known), responses[0]].contains(&envelope.message);
            let is_local = envelope.generation.is_none_or(|it| it == Generation::FIRST);
            assert_eq!(is_harmless(&frame, Some(Generation::FIRST)), is_greeting && is_local);
            assert_eq!(Envelope::read(&frame[1..]), None);
            assert_eq!(Envelope::read(&frame[..frame.len() - 1]), None);
            assert!(
                quorate_types::cbor::decode::<(u16, u8)>(&frame, MESSAGE_BYTES_MAX).is_err(),
                "the kernel's frames are an array with a version"
            );
        }
        assert_eq!(Envelope::read(b"dir2?short"), None);
        let cluster = encode_cluster("harbour");
        assert_eq!((decode_cluster(&cluster), Envelope::read(&cluster)), (Some("harbour"), None));
        assert_eq!(decode_cluster(b"mem1?harbour"), None);
    }
}
