//! Overrides from the environment: `QUORATE_<TABLE>_<KEY>` for every key of a single table.

use quorate_types::parse::FieldNames;
use quorate_types::suggest::closest_match;
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

use super::{
    ApiSection, ClusterSection, CouncilSection, DiscoverySection, NodeSection, PluginsSection,
    RaftSection,
};
use crate::toml_file::Override;

/// Returns each table that occurs once in the file, with its keys.
pub(super) fn tables() -> [(&'static str, FieldNames); 10] {
    [
        ("cluster", keys::<ClusterSection>()),
        ("node", keys::<NodeSection>()),
        ("api", keys::<ApiSection>()),
        ("oidc", keys::<super::OidcSection>()),
        ("discovery", keys::<DiscoverySection>()),
        ("gossip", keys::<super::GossipSection>()),
        ("raft", keys::<RaftSection>()),
        ("council", keys::<CouncilSection>()),
        ("plugins", keys::<PluginsSection>()),
        ("telemetry", keys::<super::TelemetrySection>()),
    ]
}

/// Returns the overrides that this process's environment sets.
pub fn environment_overrides() -> Vec<Override> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    overrides(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
}

pub(super) fn overrides(variables: impl Iterator<Item = (String, String)>) -> Vec<Override> {
    let variable = |table: &str, key: &str| format!("QUORATE_{table}_{key}").to_uppercase();
    let keys = tables().into_iter().flat_map(|(table, keys)| keys.iter().map(move |k| (table, *k)));
    let known: Vec<_> = keys.map(|(table, key)| (variable(table, key), table, key)).collect();
    let mut found = Vec::new();
    for (source, value) in variables.filter(|(_, value)| !value.trim().is_empty()) {
        if let Some(&(_, table, key)) = known.iter().find(|(name, ..)| *name == source) {
            found.push(Override { source, table, key, value });
        } else if known.iter().any(|(_, table, _)| source.starts_with(&variable(table, "")))
            // Kubernetes describes a service such as `quorate-api` in variables like these.
            && !source.contains("_SERVICE_")
            && !value.starts_with("tcp")
            && !source.contains("_PORT_")
        {
            let names: Vec<String> = known.iter().map(|(name, ..)| name.to_lowercase()).collect();
            let closest = closest_match(&source, names.iter().map(String::as_str));
            let closest = closest.map(str::to_uppercase);
            tracing::warn!(variable = source, closest, "this variable names no config key");
        }
    }
    found
}

/// Returns the field names that a struct passes to its deserializer.
fn keys<T: DeserializeOwned>() -> FieldNames {
    let mut names = FieldNames::default();
    T::deserialize(FieldProbe(&mut names)).ok();
    names
}

struct FieldProbe<'a>(&'a mut FieldNames);

impl<'de> Deserializer<'de> for FieldProbe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("the probe holds no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
