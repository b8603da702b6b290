//! Parses and validates a policy's JSON configuration.

use std::collections::BTreeMap;

use crate::balancer::Fault;

/// A policy's configuration: a flat JSON object of unsigned integers, or empty.
#[derive(Debug, Default)]
pub struct Config(BTreeMap<String, u64>);

impl Config {
    /// Parses a configuration, rejecting any key that is not in `keys`.
    pub fn parse(bytes: &[u8], keys: &[&str]) -> Result<Self, Fault> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let members: BTreeMap<String, u64> = serde_json::from_slice(bytes).map_err(|error| {
            Fault::Invalid(format!("the configuration is not an object of whole numbers: {error}"))
        })?;
        match members.keys().find(|key| !keys.contains(&key.as_str())) {
            Some(key) => {
                Err(Fault::Invalid(format!("the configuration has an unknown key: {key}")))
            }
            None => Ok(Self(members)),
        }
    }

    /// Returns the value of `key`, or `default` if absent. The value must be in `1..=max`.
    pub fn number(&self, key: &str, default: u64, max: u64) -> Result<u64, Fault> {
        match self.0.get(key).copied().unwrap_or(default) {
            number if (1..=max).contains(&number) => Ok(number),
            _ => {
                Err(Fault::Invalid(format!("a number of the configuration is out of range: {key}")))
            }
        }
    }
}
