//! The logic of the built-in `prefix-cache`, as specified in `plugins/prefix-cache/README.md`.

mod popularity;

use self::popularity::Popularity;
use super::{Endpoint, Inputs, Policy, Work, lowest_score, rendezvous};
use crate::{Config, Fault};

/// The host's limits on the hashed part of an input.
const BLOCKS_MAX: u32 = 2048;
const PREFIX_BYTES_MAX: u32 = 256 << 10;

/// The parts of a prompt in OpenAI's and Anthropic's APIs, with those that many requests share first.
const PROMPT_FIELDS: [&str; 6] =
    ["/tools", "/system", "/instructions", "/prompt", "/messages", "/input"];
/// Clients of Anthropic's API move this mark to the latest message at each turn.
const IGNORED_KEYS: [&str; 1] = ["cache_control"];

/// Routes a request to the server that has its prompt cached. A policy can narrow the endpoints,
/// and leave the choice among them to [`PrefixCache::choose_among`].
pub struct PrefixCache {
    block_bytes: u32,
    /// An endpoint's in-flight limit, as a percentage of its share of all work in flight.
    load_factor: u32,
    /// The requests that an endpoint may have beyond that limit, unless the key is frequent.
    slack: u32,
    popularity: Popularity,
}

impl PrefixCache {
    /// Chooses among some of the endpoints. The calling policy must ask for [`Policy::inputs`].
    pub fn choose_among<'a>(
        &mut self,
        work: &Work,
        endpoints: impl IntoIterator<Item = &'a Endpoint>,
    ) -> Option<&'a Endpoint> {
        let endpoints: Vec<_> = endpoints.into_iter().filter(|one| !one.is_skipped()).collect();
        let owner = match work.key {
            Some(key) => self.owner(key, self.slack, &endpoints),
            None => self.owner_of_prompt(&work.prefix, &endpoints),
        };
        owner.or_else(|| least_loaded(work, &endpoints))
    }

    /// Routes by the first block that is not popular. Returns `None` if there is no such block.
    fn owner_of_prompt<'a>(
        &mut self,
        prefix: &[u64],
        endpoints: &[&'a Endpoint],
    ) -> Option<&'a Endpoint> {
        self.popularity.record(prefix, endpoints.len());
        let index = self.popularity.popular_blocks(prefix);
        let key = *prefix.get(index)?;

        // A frequent key is soon cached by its second choice too, so it loses little by spilling.
        let slack = if self.popularity.is_frequent(index, key) { 0 } else { self.slack };
        self.owner(key, slack, endpoints)
    }

    /// Returns the first endpoint in the key's rendezvous order that is not overloaded.
    fn owner<'a>(&self, key: u64, slack: u32, endpoints: &[&'a Endpoint]) -> Option<&'a Endpoint> {
        let mut in_flight = 1.0;
        let mut weights = 0.0;
        for endpoint in endpoints {
            in_flight += f64::from(endpoint.total_in_flight);
            weights += f64::from(endpoint.weight);
        }

        let limit_per_weight = f64::from(self.load_factor) / 100.0 * in_flight / weights;
        let within_bound = endpoints.iter().copied().filter(|endpoint| {
            let limit = limit_per_weight * f64::from(endpoint.weight) + f64::from(slack);
            has_capacity(endpoint) && f64::from(endpoint.total_in_flight) < limit
        });
        rendezvous(key, within_bound)
    }
}

fn has_capacity(endpoint: &Endpoint) -> bool {
    endpoint.total_in_flight < endpoint.capacity
}

/// Returns the endpoint with the least work in flight for its weight.
fn least_loaded<'a>(work: &Work, endpoints: &[&'a Endpoint]) -> Option<&'a Endpoint> {
    let load =
        |one: &Endpoint| Some((f64::from(one.total_in_flight) + 1.0) / f64::from(one.weight));
    let lowest = |needs_capacity: bool| {
        let is_eligible = |one: &&Endpoint| !needs_capacity || one.weight > 0 && has_capacity(one);
        lowest_score(work, endpoints.iter().copied().filter(is_eligible), load)
    };

    // The loads are slightly out of date, so an endpoint that seems full is still worth a try.
    lowest(true).or_else(|| lowest(false))
}

impl Policy for PrefixCache {
    const NAME: &'static str = "prefix-cache";
    const STATE_SCHEMA: u32 = 0x5043_0001;

    fn open(config: &[u8]) -> Result<Self, Fault> {
        let config = Config::parse(config, &["block-bytes", "load-factor", "slack", "shared-kib"])?;
        let block_bytes = config.in_range("block-bytes", 128, 16..=65_536)?;
        let shared_kib = config.in_range("shared-kib", 512, 1..=1 << 20)?;

        Ok(Self {
            block_bytes,
            load_factor: config.in_range("load-factor", 125, 100..=10_000)?,
            slack: config.in_range("slack", 4, 0..=10_000)?,
            popularity: Popularity::new(f64::from(shared_kib) * 1024.0 / f64::from(block_bytes)),
        })
    }

    fn inputs(&self) -> Inputs {
        let blocks = BLOCKS_MAX.min(PREFIX_BYTES_MAX / self.block_bytes);
        Inputs::default()
            .prefix_fields(PROMPT_FIELDS)
            .ignored_keys(IGNORED_KEYS)
            .prefix_blocks(blocks)
            .block_bytes(self.block_bytes)
    }

    fn choose<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
        self.choose_among(work, endpoints)
    }

    fn save(&self) -> Vec<u8> {
        self.popularity.save()
    }

    fn restore(&mut self, _schema: u32, state: &[u8]) -> Result<(), Fault> {
        self.popularity.restore(state)
    }
}

#[cfg(test)]
mod tests;
