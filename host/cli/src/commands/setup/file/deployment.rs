//! `[[deployment]]`, whose keys follow the flags of `quorate agent deploy`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use quorate_node::TcpRule;
use quorate_node::preflight::check_deployment;
use quorate_node::source::{Source, WorkerOptions};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Mount, Replicas};
use quorate_types::{CapabilitySet, Digest};
use serde::{Deserialize, Serialize};

use super::sources::Sources;
use super::values::{Size, unless, unless_empty};
use super::{Artifact, Place};
use crate::commands::setup::Definition;

#[derive(Deserialize, Serialize)]
pub(super) struct DeploymentEntry {
    name: String,
    namespace: Option<String>,
    plugin: String,
    pub(super) replicas: Option<Replicas>,
    concurrency: Option<u32>,
    weight: Option<u32>,
    capabilities: Option<CapabilitySet>,
    grants: Option<BTreeSet<String>>,
    standby_for: Option<String>,
    memory: Option<Size>,
    tmp_size: Option<Size>,
    on: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
    passthrough: Option<bool>,
    http: Option<Vec<String>>,
    tcp: Option<Vec<String>>,
    env: Option<BTreeMap<String, String>>,
    secrets: Option<BTreeSet<String>>,
    args: Option<Vec<String>>,
    success_statuses: Option<BTreeSet<u8>>,
    stream_output: Option<bool>,
    swarms: Option<BTreeSet<String>>,
    fresh: Option<bool>,
    /// With `false`, the options in a worker's source are ignored.
    worker_options: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    mounts: Vec<MountEntry>,
}

#[derive(Deserialize, Serialize)]
struct MountEntry {
    from: String,
    path: String,
    writable: Option<bool>,
}

/// The options of the worker whose source a component holds.
fn options_of(component: Option<&[u8]>) -> WorkerOptions {
    let source = component.and_then(|component| Source::read(component).ok()?);
    source.map(|source| source.description.options).unwrap_or_default()
}

/// A number to export, unless an entry without it would get the same.
fn unless_implied(value: u32, default: u32, option: Option<u32>) -> Option<u32> {
    unless(value, default).or_else(|| unless(value, option?))
}

impl DeploymentEntry {
    pub(super) fn resolve(
        self,
        namespace: &str,
        sources: &mut Sources<'_>,
    ) -> anyhow::Result<Definition> {
        let mut spec = DeploymentSpec::default();
        spec.replicas = self.replicas.unwrap_or(spec.replicas);
        spec.slots = self.concurrency.unwrap_or(spec.slots);
        spec.weight = self.weight.unwrap_or(spec.weight);
        spec.capabilities = self.capabilities;
        spec.grants = self.grants;
        spec.standby_for = self.standby_for;
        spec.memory_bytes = self.memory.map(|size| size.0);
        spec.tmp_bytes = self.tmp_size.map(|size| size.0);
        spec.on = self.on.unwrap_or_default();
        spec.labels = self.labels.unwrap_or_default();
        spec.passthrough = self.passthrough.unwrap_or_default();
        spec.set_http_rules(self.http.unwrap_or_default());
        spec.tcp = self.tcp.unwrap_or_default();
        spec.env = self.env.unwrap_or_default();
        spec.secrets = self.secrets.unwrap_or_default();
        spec.args = self.args.unwrap_or_default();
        spec.success_statuses = self.success_statuses.unwrap_or_default();
        spec.stream_output = self.stream_output.unwrap_or_default();
        spec.swarms = self.swarms.unwrap_or_default();
        spec.fresh = self.fresh.unwrap_or_default();

        for MountEntry { from, path, writable } in self.mounts {
            ensure!(!spec.mounts.contains_key(&path), "two mounts have the path {path}");
            spec.mounts.insert(path, Mount::new(sources.mount(&from)?, writable.unwrap_or(false)));
        }

        for rule in &spec.tcp {
            rule.parse::<TcpRule>().context("an entry of `tcp` is invalid")?;
        }

        let id = DeploymentName::new(self.namespace.as_deref().unwrap_or(namespace), &self.name);
        check_deployment(&id, &spec)?;
        let (digest, _name) = sources.component_for(&self.plugin, &spec)?;

        if self.worker_options != Some(false) {
            let options = options_of(sources.content(digest));
            spec.slots = self.concurrency.or(options.concurrency).unwrap_or(spec.slots);
            spec.weight = self.weight.or(options.weight).unwrap_or(spec.weight);
            spec.labels = options.labels.into_iter().chain(spec.labels).collect();
            spec.swarms.extend(options.swarms);
            check_deployment(&id, &spec)?;
        }
        Ok(Definition::Deployment(id, digest, Box::new(spec)))
    }

    pub(super) fn of(
        id: DeploymentName,
        digest: Digest,
        spec: DeploymentSpec,
        component: Option<&[u8]>,
        place: Place<'_>,
    ) -> anyhow::Result<Self> {
        let http = spec.http_rules();
        let mut mounts = Vec::new();
        for (path, mount) in spec.mounts {
            let name = format!("{}-{}{path}", id.namespace, id.name);
            let from = place(Artifact::Mount, &name, mount.digest)?;
            mounts.push(MountEntry { from, path, writable: unless_empty(mount.writable) });
        }

        // An entry can add to the worker's labels and swarms, but cannot remove one.
        let options = options_of(component);
        let has_options = options.swarms.is_subset(&spec.swarms)
            && options.labels.keys().all(|name| spec.labels.contains_key(name));

        let default = DeploymentSpec::default();
        Ok(Self {
            plugin: place(Artifact::Component, &id.name, digest)?,
            name: id.name,
            namespace: Some(id.namespace),
            replicas: Some(spec.replicas),
            concurrency: unless_implied(spec.slots, default.slots, options.concurrency),
            weight: unless_implied(spec.weight, default.weight, options.weight),
            capabilities: spec.capabilities,
            grants: spec.grants,
            standby_for: spec.standby_for,
            memory: spec.memory_bytes.map(Size),
            tmp_size: spec.tmp_bytes.map(Size),
            on: unless_empty(spec.on),
            labels: unless_empty(spec.labels),
            passthrough: unless_empty(spec.passthrough),
            http: unless_empty(http),
            tcp: unless_empty(spec.tcp),
            env: unless_empty(spec.env),
            secrets: unless_empty(spec.secrets),
            args: unless_empty(spec.args),
            success_statuses: unless_empty(spec.success_statuses),
            stream_output: unless_empty(spec.stream_output),
            swarms: unless_empty(spec.swarms),
            fresh: unless_empty(spec.fresh),
            worker_options: unless(has_options, true),
            mounts,
        })
    }
}
