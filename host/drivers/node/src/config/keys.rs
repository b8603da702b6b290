//! Rejects unknown keys in the config file.

use std::path::Path;

use quorate_types::suggest::closest_match;

use super::ConfigError;

const KEYS: [(&str, &[&str]); 10] = [
    (
        "",
        &["cluster", "node", "member", "api", "raft", "council", "plugins", "agent", "supervisor"],
    ),
    ("council", &["dir"]),
    ("plugins", &["unsigned", "record", "threads", "memory_mib"]),
    ("cluster", &["id", "shards"]),
    ("node", &["id", "data_dir", "key_file", "listen", "join"]),
    ("member", &["id", "name", "peer", "address"]),
    ("api", &["listen", "token_file"]),
    ("raft", &["profile"]),
    (
        "agent",
        &[
            "name",
            "plugin",
            "slots",
            "weight",
            "namespace",
            "capabilities",
            "grants",
            "http",
            "fresh",
        ],
    ),
    ("supervisor", &["agents", "restart", "crashes", "within_s"]),
];

pub(super) fn check(file: &Path, table: &toml::Table) -> Result<(), ConfigError> {
    check_section(file, "", table)?;
    for (section, value) in table {
        match value {
            toml::Value::Table(table) => check_section(file, section, table)?,
            toml::Value::Array(tables) => {
                for table in tables.iter().filter_map(toml::Value::as_table) {
                    check_section(file, section, table)?;
                }
            }
            // Deserialization reports values of the wrong type.
            toml::Value::String(_)
            | toml::Value::Integer(_)
            | toml::Value::Float(_)
            | toml::Value::Boolean(_)
            | toml::Value::Datetime(_) => {}
        }
    }
    Ok(())
}

fn check_section(file: &Path, section: &str, table: &toml::Table) -> Result<(), ConfigError> {
    let Some((_name, known)) = KEYS.iter().find(|(name, _)| *name == section) else {
        return Ok(());
    };
    let is_alias = |key: &str| (section, key) == ("node", "joins");
    let Some(key) = table.keys().find(|key| !known.contains(&key.as_str()) && !is_alias(key))
    else {
        return Ok(());
    };
    let at =
        |name: &str| if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") };
    let hint = match closest_match(key, known.iter().copied()) {
        Some(name) => format!("did you mean `{}`?", at(name)),
        None => format!("valid keys are: {}", known.join(", ")),
    };
    Err(ConfigError::UnknownKey { file: file.to_owned(), key: at(key), hint })
}
