//! `[[quota]]`, whose keys follow the flags of `quorate quota set`.

use std::fmt;

use quorate_node::preflight::{check_name, check_plain_name};
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, Rate, StoredAmounts};
use serde::de::{Error as _, MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, json};

use super::values::{Size, unless_empty};
use crate::commands::setup::Definition;

#[derive(Deserialize, Serialize)]
pub(super) struct QuotaEntry {
    name: String,
    namespace: Option<String>,
    queue: Option<String>,
    key: Option<String>,
    running: Option<u64>,
    waiting: Option<u64>,
    rate: Option<Rate>,
    burst: Option<u64>,
    ordered: Option<bool>,
    weight: Option<u32>,
    max: Option<Caps>,
}

impl QuotaEntry {
    pub(super) fn resolve(self, namespace: &str) -> anyhow::Result<Definition> {
        let id = ScopedName::new(self.namespace.as_deref().unwrap_or(namespace), self.name);
        let rule = Quota {
            queue: self.queue,
            key: self.key,
            running: self.running,
            waiting: self.waiting,
            rate: self.rate,
            burst: self.burst,
            ordered: self.ordered.unwrap_or(false),
            weight: self.weight,
            stored: self.max.unwrap_or_default().0,
        };

        check_name("namespace", &id.namespace)?;
        check_plain_name("the quota's name", &id.name)?;
        rule.queue.iter().try_for_each(|queue| check_name("queue", queue))?;
        rule.check()?;
        Ok(Definition::Quota(id, Box::new(rule)))
    }

    pub(super) fn of(id: ScopedName, quota: Quota) -> Self {
        let Quota { queue, key, running, waiting, rate, burst, ordered, weight, stored } = quota;
        Self {
            name: id.name,
            namespace: Some(id.namespace),
            queue,
            key,
            running,
            waiting,
            rate,
            burst,
            ordered: unless_empty(ordered),
            weight,
            max: unless_empty(Caps(stored)),
        }
    }
}

/// The table `max`. It has a key for each field of [`StoredAmounts`], so a new cap needs no change.
#[derive(Default, PartialEq)]
struct Caps(StoredAmounts);

fn is_size(cap: &str) -> bool {
    cap.ends_with("bytes")
}

/// A key of `max`. It is checked while it is read, so that the error has the key's line.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct CapName(String);

impl TryFrom<String> for CapName {
    type Error = serde_json::Error;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        serde_json::from_value::<StoredAmounts>(json!({ &name: null })).map(|_known| Self(name))
    }
}

impl Serialize for Caps {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let mut table = output.serialize_map(None)?;
        for (name, amount) in self.0.named() {
            match amount {
                Some(bytes) if is_size(name) => table.serialize_entry(name, &Size(bytes))?,
                Some(count) => table.serialize_entry(name, &count)?,
                None => {}
            }
        }
        table.end()
    }
}

impl<'de> Deserialize<'de> for Caps {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(CapsVisitor)
    }
}

struct CapsVisitor;

impl<'de> Visitor<'de> for CapsVisitor {
    type Value = Caps;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table, such as { keys = 1000 }")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<Caps, A::Error> {
        let mut amounts = Map::new();
        while let Some(CapName(name)) = table.next_key()? {
            let amount =
                if is_size(&name) { table.next_value::<Size>()?.0 } else { table.next_value()? };
            amounts.insert(name, amount.into());
        }
        serde_json::from_value(amounts.into()).map(Caps).map_err(A::Error::custom)
    }
}
