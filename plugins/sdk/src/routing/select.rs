//! Common ways to select one endpoint. Each takes a slice or a filtered iterator, and passes over
//! the endpoints that are skipped.

use core::cmp::Ordering;

use super::{Endpoint, Work};
use crate::SplitMix64;

/// Returns the endpoint with the lowest score. A score of `None` or NaN excludes an endpoint.
/// Ties go to the least loaded, and then to a random one.
pub fn lowest_score<'a>(
    work: &Work,
    endpoints: impl IntoIterator<Item = &'a Endpoint>,
    mut score: impl FnMut(&Endpoint) -> Option<f64>,
) -> Option<&'a Endpoint> {
    let mut random = SplitMix64::new(work.random);
    let mut best = None;
    let mut best_rank = (f64::INFINITY, u32::MAX, u32::MAX);
    let mut ties = 0;

    for endpoint in endpoints.into_iter().filter(|endpoint| !endpoint.is_skipped) {
        let Some(score) = score(endpoint) else { continue };
        // The total lags behind this node's own picks, so those break its ties.
        let rank = (score, endpoint.total_in_flight, endpoint.in_flight);

        match rank.partial_cmp(&best_rank) {
            Some(Ordering::Less) => {
                best = Some(endpoint);
                best_rank = rank;
                ties = 1;
            }
            Some(Ordering::Equal) => {
                // Reservoir sampling gives each of the tied endpoints the same chance.
                ties += 1;
                if random.below(ties) == 0 {
                    best = Some(endpoint);
                }
            }
            Some(Ordering::Greater) | None => {}
        }
    }
    best
}

/// Returns the endpoint with the least work in flight from all nodes. Ties go to a random one.
pub fn least_loaded<'a>(
    work: &Work,
    endpoints: impl IntoIterator<Item = &'a Endpoint>,
) -> Option<&'a Endpoint> {
    lowest_score(work, endpoints, |_endpoint| Some(0.0))
}

/// Returns the endpoint that owns `key` under weighted rendezvous hashing. All nodes agree on it,
/// and when an endpoint leaves, only its own keys move. An endpoint of weight 0 owns no keys.
pub fn rendezvous<'a>(
    key: u64,
    endpoints: impl IntoIterator<Item = &'a Endpoint>,
) -> Option<&'a Endpoint> {
    let mut best = None;
    let mut best_distance = f64::INFINITY;

    for endpoint in endpoints.into_iter().filter(|endpoint| !endpoint.is_skipped) {
        // The lowest of exponentially distributed distances wins in proportion to its rate.
        let uniform = ((rendezvous_hash(key, endpoint.id) >> 11) + 1) as f64 / (1_u64 << 53) as f64;
        let weight = f64::from(endpoint.weight);

        // -ln(x) is at least 1 - x, which rules out most endpoints without the costly logarithm.
        if endpoint.weight == 0 || 1.0 - uniform > best_distance * weight {
            continue;
        }
        let distance = -uniform.ln() / weight;
        if distance < best_distance {
            best = Some(endpoint);
            best_distance = distance;
        }
    }
    best
}

/// Hashes a key with an endpoint's `id`. Among equal weights, the highest hash owns the key.
#[inline]
pub fn rendezvous_hash(key: u64, id: u64) -> u64 {
    SplitMix64::new(SplitMix64::new(key).draw() ^ id).draw()
}
