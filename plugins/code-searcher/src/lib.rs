//! The search agent, which looks words up in index shards. See `README.md`.

mod cache;

use code_index_format::{FormatError, Query, encode_answer, shard_of};
use quorate_sdk::agent::{Agent, Payload, Work, load, reply};
use quorate_sdk::{Fault, invalid};

use crate::cache::ShardCache;

/// Enough for a query of 100,000 words.
const INPUT_BYTES_MAX: usize = 1 << 20;

/// Limit on hits per response. They take 8 MiB of memory, and as much again during encoding.
const HITS_MAX: usize = 1 << 19;

struct CodeSearcher {
    cache: ShardCache,
}

impl Agent for CodeSearcher {
    const NAME: &'static str = "code-searcher";
    const CAPABILITIES: &'static [&'static str] = &["code-search"];

    fn start() -> Self {
        Self { cache: ShardCache::default() }
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        if work.capability != "code-search" {
            return Err(invalid("this agent only searches"));
        }
        let input = load(work.input, INPUT_BYTES_MAX)?;
        let query = Query::decode(&input).map_err(invalid_input)?;
        let shards =
            u32::try_from(query.shards.len()).map_err(|_| invalid_input(FormatError::Number))?;
        let mut answer = vec![Vec::new(); query.words.len()];
        let mut hits_left = HITS_MAX;
        // Go shard by shard, so that each is loaded once per query even if the cache is too small.
        for (digest, number) in query.shards.iter().zip(0..) {
            let wanted: Vec<usize> = (0..query.words.len())
                .filter(|index| shard_of(&query.words[*index], shards) == number)
                .collect();
            if wanted.is_empty() {
                continue;
            }
            let shard = self.cache.shard(digest)?;
            if (shard.number(), shard.shards()) != (number, shards) {
                return Err(invalid_input(FormatError::Mismatch));
            }
            for index in wanted {
                let hits = shard.find(&query.words[index]).map_err(invalid_input)?;
                hits_left = hits_left
                    .checked_sub(hits.len())
                    .ok_or_else(|| invalid("too many hits; query fewer words"))?;
                answer[index] = hits;
            }
        }
        reply(encode_answer(&answer).map_err(invalid_input)?)
    }
}

fn invalid_input(error: FormatError) -> Fault {
    invalid(error.reason())
}

quorate_sdk::export_agent!(CodeSearcher);
