//! The last-signed position, stored with the key and apart from the log. A log that is behind this
//! position is a stale copy, and voting with it could equivocate.
//!
//! The file is `said-KEY`, named after the key's first digits so that a new key starts empty. Its
//! two 512-byte pages are written alternately, so one is always intact. A page holds the CRC-32 of
//! what follows, a length (both u32, little-endian), and a `SignPosition` in CBOR.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use quorate_bft::SignPosition;
use quorate_signing::council::VoteKey;
use quorate_types::{Digest, Disk, DiskFile, OpenMode, cbor};

const PAGE_BYTES: usize = 512;
const HEAD_BYTES: usize = 8;

pub(crate) struct LastSigned<D: Disk> {
    file: D::File,
    next: u64,
}

impl<D: Disk> LastSigned<D> {
    pub(crate) async fn open(
        key_dir: &D,
        key: VoteKey,
    ) -> io::Result<(Self, Option<SignPosition>)> {
        let name = format!("said-{}", Digest::from(key).short());
        let file = key_dir.open(&name, OpenMode::Any).await?;
        let bytes = file.read_at(0, 2 * PAGE_BYTES).await?;
        let pages = bytes.chunks(PAGE_BYTES).map(read);
        let newest = (0..).zip(pages).filter_map(|(at, mark)| Some((mark?, at))).max();
        if newest.is_none() && !bytes.is_empty() {
            // Both pages can be invalid only if the very first write was torn.
            tracing::warn!(
                "cannot read the council's last-signed position; assuming that nothing was signed"
            );
        }
        key_dir.sync_dir("").await?;
        let next = newest.map_or(0, |(_mark, at): (SignPosition, u64)| 1 - at);
        Ok((Self { file, next }, newest.map(|(mark, _at)| mark)))
    }

    pub(crate) async fn write(&mut self, mark: SignPosition) -> io::Result<()> {
        let at = self.next * u64::try_from(PAGE_BYTES).unwrap_or(0);
        self.file.write_and_sync(at, page(&mark)).await?;
        self.next = 1 - self.next;
        Ok(())
    }
}

fn page(mark: &SignPosition) -> Bytes {
    let encoded = cbor::encode(mark);
    let length = u32::try_from(encoded.len()).unwrap_or(u32::MAX).to_le_bytes();
    let mut page = BytesMut::with_capacity(PAGE_BYTES);
    page.put_u32_le(crc32fast::hash(&[&length[..], &encoded].concat()));
    page.put_slice(&length);
    page.put_slice(&encoded);
    page.resize(PAGE_BYTES, 0);
    page.freeze()
}

fn read(page: &[u8]) -> Option<SignPosition> {
    let (sum, rest) = page.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*rest.first_chunk::<4>()?)).ok()?;
    let whole = rest.get(..length.checked_add(HEAD_BYTES - 4)?)?;
    let is_intact = crc32fast::hash(whole) == u32::from_le_bytes(*sum);
    is_intact.then(|| cbor::decode(&whole[4..], PAGE_BYTES).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use quorate_signing::council::Step;

    use super::*;

    #[test]
    fn page_round_trips_and_detects_corruption() {
        let mark = SignPosition { height: u64::MAX, round: 7, step: Step::Precommit };
        let page = page(&mark);
        assert_eq!((page.len(), read(&page)), (PAGE_BYTES, Some(mark)));
        for at in 0..40 {
            let mut torn = page.to_vec();
            torn[at] ^= 1;
            let whole = torn[..HEAD_BYTES + cbor::encode(&mark).len()]
                == page[..HEAD_BYTES + cbor::encode(&mark).len()];
            assert_eq!(read(&torn).is_some(), whole, "byte {at}");
        }
        assert_eq!(read(&[0; PAGE_BYTES]), None);
        assert_eq!(read(b"short"), None);
    }
}
