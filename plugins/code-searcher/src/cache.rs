//! A size-bounded LRU cache of index shards.

use code_index_format::{Digest, Shard, hex};
use quorate_sdk::agent::load_blob;
use quorate_sdk::{Fault, invalid};

/// The instance has 64 MiB. A full cache plus one shard being loaded (24 + 8 MiB) leaves half of
/// that for the response.
const CACHE_BYTES_MAX: usize = 24 << 20;
const SHARD_BYTES_MAX: usize = 8 << 20;

/// Cached shards, most recently used last.
#[derive(Default)]
pub(crate) struct ShardCache {
    shards: Vec<Loaded>,
}

struct Loaded {
    digest: Digest,
    bytes: usize,
    shard: Shard<Vec<u8>>,
}

impl ShardCache {
    /// Returns the shard with this digest, loading its blob on a miss.
    pub(crate) fn shard(&mut self, digest: &Digest) -> Result<&Shard<Vec<u8>>, Fault> {
        let loaded = match self.shards.iter().position(|loaded| loaded.digest == *digest) {
            Some(index) => self.shards.remove(index),
            None => self.load(digest)?,
        };
        self.shards.push(loaded);
        match self.shards.last() {
            Some(loaded) => Ok(&loaded.shard),
            None => Err(Fault::Internal("a shard is missing from the cache".into())),
        }
    }

    fn load(&mut self, digest: &Digest) -> Result<Loaded, Fault> {
        let bytes = load_blob(&hex(digest), SHARD_BYTES_MAX)?;
        let len = bytes.len();
        while self.shards.iter().map(|loaded| loaded.bytes).sum::<usize>() + len > CACHE_BYTES_MAX {
            self.shards.remove(0);
        }
        let shard = Shard::open(bytes).map_err(|error| invalid(error.reason()))?;
        Ok(Loaded { digest: *digest, bytes: len, shard })
    }
}
