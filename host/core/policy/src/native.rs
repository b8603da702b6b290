//! Opens the native balancers by name.

use crate::balancer::{Balancer, Fault, Snapshot};
use crate::builtin::bounded_hash::{self, BoundedHash};
use crate::builtin::peak_ewma::{self, PeakEwma};
use crate::builtin::round_robin::{self, RoundRobin};
use crate::config::Config;

/// The built-in balancers that also have a native build: the fallback of all others, the default,
/// and the one whose keys must stay with their agents while its component is unavailable.
pub const NAMES: [&str; 3] = ["round-robin", "peak-ewma", "bounded-hash"];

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
        "peak-ewma" => {
            let keys = ["choices", "half-life"];
            Some(accept(config, &keys, prior, peak_ewma::STATE_SCHEMA, |config| {
                PeakEwma::open(config, seed, prior).map(boxed)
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
    fn every_native_policy_opens_under_its_name() {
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
        let rejected = open("peak-ewma", b"", 0, Some(&saved)).unwrap().err();
        assert_eq!(rejected, Some(Fault::UnsupportedSchema(round_robin::STATE_SCHEMA)));
    }
}
