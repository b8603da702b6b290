//! The wire format of admission messages.
//!
//! They are short frames on the `Control` lane, with a magic prefix that distinguishes them from
//! the kernel's CBOR frames. Numbers are big-endian. Frames of a cluster's first generation omit
//! it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_storage::{DirectoryId, Life, Verdict};
use quorate_types::Era;

use crate::discovery;

/// Magic prefix and version. As CBOR, the first byte would start a four-byte string.
const HEAD: [u8; 4] = *b"dir2";
/// The prefix of frames that carry a generation.
const HEAD_OF_ERA: [u8; 4] = *b"dir3";
/// The prefix of a frame that carries the sender's cluster id.
const HEAD_OF_CLUSTER: [u8; 5] = discovery::head_of(discovery::CLUSTER);
const ERA_BYTES: usize = 4 + 16;
/// The generation number sent by a joining node that has not learned one yet.
const UNKNOWN: u32 = u32::MAX;
const LIFE_BYTES: usize = 16 + 3 * 8;
const HERE_BYTES: usize = HEAD.len() + ERA_BYTES + 1 + LIFE_BYTES;
pub(super) const WORD_BYTES_MAX: usize = HERE_BYTES + 8 + 1;

pub(super) fn write_cluster(id: &str) -> Bytes {
    [&HEAD_OF_CLUSTER[..], id.as_bytes()].concat().into()
}

/// Returns the cluster id, if the frame carries one.
pub(super) fn read_cluster(frame: &[u8]) -> Option<&str> {
    std::str::from_utf8(frame.strip_prefix(&HEAD_OF_CLUSTER)?).ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    /// The sender's claim about its data directory.
    Here(Life),
    /// The verdict on the claim of process `boot`, with the record that it was checked against.
    Heard { boot: u64, verdict: Verdict, known: Life },
    /// Tells members that their generation continues beside this later one.
    GoesOn { beside: Era },
}

/// A message and its sender's generation, which a joining node may not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Said {
    pub(super) era: Option<Era>,
    pub(super) word: Word,
}

impl Said {
    pub(super) fn write(self) -> Bytes {
        let mut out = BytesMut::with_capacity(WORD_BYTES_MAX);
        match self.era {
            Some(Era::FIRST) => out.put_slice(&HEAD),
            named => {
                out.put_slice(&HEAD_OF_ERA);
                put_era(&mut out, named.unwrap_or(Era { number: UNKNOWN, mark: 0 }));
            }
        }
        match self.word {
            Word::Here(life) => {
                out.put_u8(b'?');
                put_life(&mut out, &life);
            }
            Word::Heard { boot, verdict, known } => {
                out.put_u8(b'!');
                put_life(&mut out, &known);
                out.put_u64(boot);
                out.put_u8(number(verdict));
            }
            Word::GoesOn { beside } => {
                out.put_u8(b'=');
                put_era(&mut out, beside);
            }
        }
        out.freeze()
    }

    pub(super) fn read(frame: &[u8]) -> Option<Self> {
        let (of, rest) = match frame.strip_prefix(&HEAD) {
            Some(rest) => (Some(Era::FIRST), rest),
            None => {
                let rest = frame.strip_prefix(&HEAD_OF_ERA)?;
                let (mut named, rest) = rest.split_at_checked(ERA_BYTES)?;
                (Some(era(&mut named)).filter(|era| era.number != UNKNOWN), rest)
            }
        };
        let (kind, mut rest) = rest.split_first()?;
        let word = match (kind, rest.len()) {
            (b'?', LIFE_BYTES) => Word::Here(life(&mut rest)),
            (b'!', len) if len == LIFE_BYTES + 8 + 1 => {
                let known = life(&mut rest);
                let boot = rest.get_u64();
                Word::Heard { boot, verdict: verdict(rest.get_u8())?, known }
            }
            (b'=', ERA_BYTES) => Word::GoesOn { beside: era(&mut rest) },
            _unknown => return None,
        };
        Some(Self { era: of, word })
    }
}

fn put_era(out: &mut BytesMut, era: Era) {
    out.put_u32(era.number);
    out.put_u128(era.mark);
}

/// The caller has checked the length.
fn era(rest: &mut &[u8]) -> Era {
    Era { number: rest.get_u32(), mark: rest.get_u128() }
}

fn put_life(out: &mut BytesMut, life: &Life) {
    out.put_slice(&life.directory.0);
    out.put_u64(life.life);
    out.put_u64(life.boot);
    out.put_u64(life.position);
}

/// The caller has checked the length.
fn life(rest: &mut &[u8]) -> Life {
    let mut directory = [0; 16];
    rest.copy_to_slice(&mut directory);
    Life {
        directory: DirectoryId(directory),
        life: rest.get_u64(),
        boot: rest.get_u64(),
        position: rest.get_u64(),
    }
}

const VERDICTS: [Verdict; 5] = [
    Verdict::Sound,
    Verdict::OtherDirectory,
    Verdict::Behind,
    Verdict::Elsewhere,
    Verdict::OtherEra,
];

const fn number(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Sound => 0,
        Verdict::OtherDirectory => 1,
        Verdict::Behind => 2,
        Verdict::Elsewhere => 3,
        Verdict::OtherEra => 4,
    }
}

fn verdict(number: u8) -> Option<Verdict> {
    VERDICTS.get(usize::from(number)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_survive_the_wire_and_are_no_frames_of_the_kernel() {
        let known = Life { directory: DirectoryId([7; 16]), life: 3, boot: 1 << 63, position: 5 };
        let heard = VERDICTS.map(|verdict| Word::Heard { boot: 9, verdict, known });
        let goes_on = Word::GoesOn { beside: Era::FIRST.next(u128::MAX) };
        let words = heard.into_iter().chain([Word::Here(known), goes_on]);
        let eras = [Some(Era::FIRST), Some(Era::FIRST.next(5)), None];
        for said in words.flat_map(|word| eras.map(|era| Said { era, word })) {
            let frame = said.write();
            assert!(frame.len() <= WORD_BYTES_MAX);
            assert_eq!(Said::read(&frame), Some(said));
            assert_eq!(Said::read(&frame[1..]), None);
            assert_eq!(Said::read(&frame[..frame.len() - 1]), None);
            assert!(
                quorate_types::cbor::decode::<(u16, u8)>(&frame, WORD_BYTES_MAX).is_err(),
                "the kernel's frames are an array with a version"
            );
        }
        assert_eq!(Said::read(b"dir2?short"), None);
        let cluster = write_cluster("harbour");
        assert_eq!((read_cluster(&cluster), Said::read(&cluster)), (Some("harbour"), None));
        assert_eq!(read_cluster(b"mem1?harbour"), None);
    }
}
