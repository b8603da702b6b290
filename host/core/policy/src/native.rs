//! Opens the native balancers by name.

use crate::balancer::{Balancer, Fault, Snapshot};
use crate::builtin::bandit::{self, Bandit};
use crate::builtin::bounded_hash::{self, BoundedHash};
use crate::builtin::least_connections::{self, LeastConnections};
use crate::builtin::least_used::{self, LeastUsed};
use crate::builtin::load_aware::{self, LoadAware};
use crate::builtin::peak_ewma::{self, PeakEwma};
use crate::builtin::prequal::{self, Prequal};
use crate::builtin::q_learning::{self, QLearning};
use crate::builtin::round_robin::{self, RoundRobin};
use crate::builtin::softmax::{self, Softmax};
use crate::builtin::weighted::{self, Weighted};
use crate::config::Config;

/// The built-in policies; each is also a component of the same name.
pub const NAMES: [&str; 11] = [
    "round-robin",
    "least-used",
    "load-aware",
    "peak-ewma",
    "weighted",
    "least-connections",
    "prequal",
    "bounded-hash",
    "softmax",
    "q-learning",
    "bandit",
];

/// The default routing policy.
pub const DEFAULT: &str = "peak-ewma";

/// Opens the native policy `name` as a fallback for its component. Returns `None` if the name is
/// unknown or the configuration is invalid.
pub fn by_name(name: &str, config: &[u8], seed: u64) -> Option<Box<dyn Balancer>> {
    open(name, config, seed, None)?.ok()
}

/// Opens the native policy `name`, restoring `prior` if given. Returns `None` for an unknown name.
pub fn open(
    name: &str,
    config: &[u8],
    seed: u64,
    prior: Option<&Snapshot>,
) -> Option<Result<Box<dyn Balancer>, Fault>> {
    match name {
        "round-robin" => Some(accept(config, &[], prior, round_robin::STATE_SCHEMA, |_| {
            RoundRobin::open(prior).map(boxed)
        })),
        "least-used" => Some(accept(config, &[], prior, least_used::STATE_SCHEMA, |_| {
            LeastUsed::open(prior).map(boxed)
        })),
        "load-aware" => Some(accept(config, &[], prior, load_aware::STATE_SCHEMA, |_| {
            LoadAware::open(prior).map(boxed)
        })),
        "softmax" => {
            Some(accept(config, &["temperature"], prior, softmax::STATE_SCHEMA, |config| {
                Softmax::open(config, seed, prior).map(boxed)
            }))
        }
        "q-learning" => Some(accept(config, &[], prior, q_learning::STATE_SCHEMA, |_| {
            QLearning::open(seed, prior).map(boxed)
        })),
        "bandit" => Some(accept(config, &["window"], prior, bandit::STATE_SCHEMA, |config| {
            Bandit::open(config, prior).map(boxed)
        })),
        "peak-ewma" => {
            let keys = ["choices", "half-life"];
            Some(accept(config, &keys, prior, peak_ewma::STATE_SCHEMA, |config| {
                PeakEwma::open(config, seed, prior).map(boxed)
            }))
        }
        "weighted" => Some(accept(config, &[], prior, weighted::STATE_SCHEMA, |_| {
            Weighted::open(prior).map(boxed)
        })),
        "least-connections" => {
            let keys = ["choices"];
            Some(accept(config, &keys, prior, least_connections::STATE_SCHEMA, |config| {
                LeastConnections::open(config, seed, prior).map(boxed)
            }))
        }
        "prequal" => {
            let keys = ["choices", "quantile"];
            Some(accept(config, &keys, prior, prequal::STATE_SCHEMA, |config| {
                Prequal::open(config, seed, prior).map(boxed)
            }))
        }
        "bounded-hash" => {
            let keys = ["load-factor"];
            Some(accept(config, &keys, prior, bounded_hash::STATE_SCHEMA, |config| {
                BoundedHash::open(config, prior).map(boxed)
            }))
        }
        _ => None,
    }
}

/// Checks the configuration and then the schema of `prior`, before calling `open`.
fn accept(
    config: &[u8],
    keys: &[&str],
    prior: Option<&Snapshot>,
    schema: u32,
    open: impl FnOnce(&Config) -> Result<Box<dyn Balancer>, Fault>,
) -> Result<Box<dyn Balancer>, Fault> {
    let config = Config::parse(config, keys)?;
    match prior {
        Some(prior) if prior.schema != schema => Err(Fault::UnsupportedSchema(prior.schema)),
        Some(_) | None => open(&config),
    }
}

fn boxed(policy: impl Balancer + 'static) -> Box<dyn Balancer> {
    Box::new(policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_policy_opens_under_its_name() {
        for name in NAMES {
            let policy = by_name(name, b"", 7).unwrap();
            assert_eq!(policy.describe().name, name);
            assert!(policy.describe().reads_schemas.contains(&policy.describe().state_schema));
        }
        assert!(by_name("no-such", b"", 7).is_none());
        assert!(NAMES.contains(&DEFAULT));
    }

    #[test]
    fn config_is_parsed_strictly() {
        let error = |config: &[u8]| match open("peak-ewma", config, 0, None).unwrap() {
            Ok(_) => String::new(),
            Err(fault) => fault.to_string(),
        };
        assert_eq!(error(br#" { "choices" : 2, "half-life": 10 } "#), "");
        assert!(error(br#"{"choice": 2}"#).contains("unknown key: choice"));
        assert!(error(br#"{"choices": 0}"#).contains("out of range"));
        assert!(error(br#"{"choices": 17}"#).contains("out of range"));
        assert!(error(b"[1]").contains("not an object"));
        assert!(by_name("round-robin", br#"{"choices": 2}"#, 0).is_none());
    }

    #[test]
    fn state_with_other_schema_is_rejected() {
        let saved = by_name("round-robin", b"", 0).unwrap().save().unwrap();
        let rejected = open("load-aware", b"", 0, Some(&saved)).unwrap().err();
        assert_eq!(rejected, Some(Fault::UnsupportedSchema(round_robin::STATE_SCHEMA)));
    }
}
