//! The settings that a member hands to a joining node, and the config file made from them.

use std::fmt::Write as _;

use quorate_ledger::TaskLimits;
use quorate_types::cbor;
use serde::{Deserialize, Serialize};
use toml::Value;

use crate::config::{NodeConfig, ProfileName};
use crate::credentials::keyring::ServerKeyring;
use crate::credentials::worker::Issuer;
use crate::error::StartError;
use crate::network::JoinOffer;
use crate::secrets::read_token;

/// The settings that every node of a cluster shares. Unknown fields are ignored, so that a newer
/// node can admit an older one.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SharedSettings {
    pub(super) secret: Option<String>,
    /// The admin token, unless it derives from the secret.
    pub(super) token: Option<String>,
    pub(super) profile: ProfileName,
    pub(super) voters: Option<u8>,
    pub(super) unsigned: bool,
    pub(super) remove_worker_after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) task_limits: Option<TaskLimits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) completed_tasks_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) archived_tasks_max: Option<u64>,
}

/// Returns what this node gives to a node that it admits.
pub(crate) fn join_offer(
    config: &NodeConfig,
    keyring: Option<ServerKeyring>,
) -> Result<JoinOffer, StartError> {
    let for_workers = SharedSettings {
        profile: config.raft.profile,
        unsigned: config.plugins.unsigned,
        ..SharedSettings::default()
    };
    let for_servers = SharedSettings {
        secret: None,
        token: config.api.token_file.as_deref().map(read_token).transpose()?,
        voters: config.cluster.voters,
        remove_worker_after_ms: Some(config.cluster.remove_worker_after_ms),
        task_limits: config.custom_task_limits(),
        completed_tasks_bytes: config.custom_archive_limits().map(|it| it.memory_bytes),
        archived_tasks_max: config.custom_archive_limits().map(|it| it.tasks_max),
        ..for_workers
    };
    Ok(JoinOffer {
        cluster: config.cluster.id.clone(),
        shards: config.cluster.shards,
        server_settings: Box::new(move |secret| {
            let secret = secret.map(|secret| secret.text().to_owned());
            cbor::encode(&SharedSettings { secret, ..for_servers.clone() })
        }),
        worker_settings: cbor::encode(&for_workers),
        issuer: Issuer::of(config, keyring.clone())?,
        keyring,
    })
}

/// Writes the keys of `config` that `quorate node start` decides. Paths in `dir` become relative.
pub(super) fn config_text(config: &NodeConfig, dir: &std::path::Path) -> String {
    let text = |value: &dyn std::fmt::Display| Some(Value::from(value.to_string()));
    let number = |value: u64| Some(Value::from(value.cast_signed()));
    let path = |path: &std::path::PathBuf| text(&path.strip_prefix(dir).unwrap_or(path).display());
    let NodeConfig { cluster, node, api, discovery, .. } = config;
    let seeds: Vec<String> = discovery.seeds.iter().map(ToString::to_string).collect();
    let remove_after = match cluster.remove_worker_after_ms {
        _ if config.is_worker() => None,
        millis if millis % 1_000 == 0 => number(millis / 1_000),
        millis => text(&format!("{millis}ms")),
    };
    let (limits, archive) = (config.custom_task_limits(), config.custom_archive_limits());
    let mut tables = vec![
        (
            "[cluster]",
            vec![
                ("id", text(&cluster.id)),
                ("shards", number(cluster.shards.into())),
                ("voters", cluster.voters.and_then(|voters| number(voters.into()))),
                ("secret_file", cluster.secret_file.as_ref().and_then(path)),
                ("remove_worker_after_s", remove_after),
                ("open_tasks_max", limits.and_then(|it| number(it.open_max))),
                ("open_tasks_mib", limits.and_then(|it| text(&format!("{}B", it.open_bytes_max)))),
                (
                    "completed_tasks_mib",
                    archive.and_then(|it| text(&format!("{}B", it.memory_bytes))),
                ),
                ("archived_tasks_max", archive.and_then(|it| number(it.tasks_max))),
            ],
        ),
        (
            "[node]",
            vec![
                ("id", number(node.id)),
                ("data_dir", path(&node.data_dir)),
                ("key_file", path(&node.key_file)),
                ("listen", text(&node.listen)),
                ("advertise", node.advertise.as_ref().and_then(|address| text(address))),
                ("join", Some(node.join.into())),
                ("role", text(&node.role)),
                ("labels", Value::try_from(&node.labels).ok()),
            ],
        ),
        (
            "[api]",
            vec![
                ("listen", text(&api.listen)),
                ("tls", api.tls.map(Value::from)),
                ("token_file", api.token_file.as_ref().and_then(path)),
                ("credentials_file", api.credentials_file.as_ref().and_then(path)),
            ],
        ),
        ("[discovery]", vec![("seeds", Some(seeds.into())), ("mdns", Some(discovery.mdns.into()))]),
        ("[raft]", vec![("profile", Value::try_from(config.raft.profile).ok())]),
        ("[plugins]", vec![("unsigned", Some(config.plugins.unsigned.into()))]),
    ];
    tables.extend(config.members.iter().map(|member| {
        let keys = vec![
            ("id", number(member.id)),
            ("name", text(&member.name)),
            ("peer", text(&member.peer)),
            ("address", text(&member.address)),
        ];
        ("[[member]]", keys)
    }));
    let mut file =
        "# Written once by `quorate node start`. Edits take effect at the next start.\n".to_owned();
    for (header, keys) in tables {
        writeln!(file, "\n{header}").ok();
        for (key, value) in keys.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            writeln!(file, "{key} = {value}").ok();
        }
    }
    file
}
