//! The setup file: TOML with the keys `namespaces` and `prune_shared_policies`, and any number of
//! the tables `[[publisher]]`, `[[deployment]]`, `[[policy]]`, `[[quota]]` and `[[schedule]]`. An
//! omitted key has its default, an unknown key is an error, and paths are relative to the file.

mod deployment;
mod policy;
mod quota;
mod schedule;
mod sources;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use quorate_client::PolicyOptions;
use quorate_node::toml_file;
use quorate_types::deployment::DeploymentName;
use quorate_types::plugin::{Publisher, Release};
use quorate_types::{Digest, parse};
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, DeValue};

use self::deployment::DeploymentEntry;
use self::policy::PolicyEntry;
use self::quota::QuotaEntry;
use self::schedule::ScheduleEntry;
use self::sources::Sources;
use super::builtins::Builtins;
use super::{Blobs, Definition, Id};
use crate::exit::{Exit, fatal, with_details};
use crate::input;

/// A longer list is written with one item on each line.
const LIST_WIDTH_MAX: usize = 80;

/// The kinds of content that stay outside the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Artifact {
    Component,
    Mount,
    Input,
}

/// Returns the text that stands for an artifact, given a name to base it on and its digest.
pub(super) type Place<'a> = &'a mut dyn FnMut(Artifact, &str, Digest) -> anyhow::Result<String>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    namespaces: BTreeSet<String>,
    prune_shared_policies: bool,
    publisher: Vec<Publisher>,
    deployment: Vec<DeploymentEntry>,
    policy: Vec<PolicyEntry>,
    quota: Vec<QuotaEntry>,
    schedule: Vec<ScheduleEntry>,
}

/// A parsed file, whose components, mounts and inputs have not been read yet.
pub(super) struct SetupFile<'a> {
    path: &'a Path,
    document: Document,
    lines: Lines,
}

/// The line of each entry, by the name of its table.
type Lines = BTreeMap<String, Vec<usize>>;

/// The setup that a file describes.
pub(super) struct Desired {
    file: String,
    /// The list `namespaces`, and the namespaces of all entries.
    pub(super) namespaces: BTreeSet<String>,
    /// Whether `--prune` also removes policies without a namespace.
    pub(super) prune_shared_policies: bool,
    pub(super) entries: BTreeMap<Id, Entry>,
    pub(super) blobs: Blobs,
}

pub(super) struct Entry {
    pub(super) definition: Definition,
    /// For a policy: the way to apply it.
    pub(super) options: PolicyOptions,
    /// For a balancer that omits `on_error`: its limits if its component fails closed.
    limits_if_closed: Option<quorate_types::rollout::Limits>,
    /// For a schedule: whether the file omits `paused`.
    pub(super) keeps_pause: bool,
    /// For a deployment: whether the file omits `replicas`.
    pub(super) keeps_replicas: bool,
    pub(super) line: usize,
}

impl Entry {
    fn new(definition: Definition) -> Self {
        Self {
            definition,
            options: PolicyOptions::default(),
            limits_if_closed: None,
            keeps_pause: false,
            keeps_replicas: false,
            line: 0,
        }
    }
}

impl<'a> SetupFile<'a> {
    pub(super) fn read(path: &'a Path) -> anyhow::Result<Self> {
        let name = input::name(path);
        let bytes = input::bytes(path)?;
        let text = parse::text(&bytes)
            .map_err(|error| fatal(Exit::Usage, format!("{name}: {error}"), ""))?;
        // A checkout on Windows must not change the values that span several lines.
        let text = text.replace("\r\n", "\n");

        let document = toml_file::parse_large(Path::new(&name), &text)
            .map_err(|error| fatal(Exit::Usage, error.to_string(), ""))?;
        Ok(Self { path, document, lines: lines_of_entries(&text)? })
    }

    /// Reads everything that the file names. `namespace` is that of the entries without one.
    pub(super) fn resolve(
        self,
        namespace: &str,
        releases: Option<&[Release]>,
        builtins: &Builtins,
    ) -> anyhow::Result<Desired> {
        let Document {
            namespaces,
            prune_shared_policies,
            publisher,
            deployment,
            policy,
            quota,
            schedule,
        } = self.document;
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let mut sources = Sources::new(dir.unwrap_or(Path::new(".")), releases, builtins);
        let lines = |table: &str| self.lines.get(table).into_iter().flatten().copied();

        let mut resolved = Vec::new();
        for (line, entry) in lines("publisher").zip(publisher) {
            resolved.push((line, Ok(Entry::new(Definition::Publisher(entry)))));
        }
        for (line, entry) in lines("deployment").zip(deployment) {
            let keeps_replicas = entry.replicas.is_none();
            let complete = |definition| Entry { keeps_replicas, ..Entry::new(definition) };
            resolved.push((line, entry.resolve(namespace, &mut sources).map(complete)));
        }
        for (line, entry) in lines("policy").zip(policy) {
            resolved.push((line, entry.resolve(&mut sources)));
        }
        for (line, entry) in lines("quota").zip(quota) {
            resolved.push((line, entry.resolve(namespace).map(Entry::new)));
        }
        for (line, entry) in lines("schedule").zip(schedule) {
            let keeps_pause = entry.paused.is_none();
            let complete = |definition| Entry { keeps_pause, ..Entry::new(definition) };
            resolved.push((line, entry.resolve(namespace, &mut sources).map(complete)));
        }

        let mut desired = Desired {
            file: input::name(self.path),
            namespaces,
            prune_shared_policies,
            entries: BTreeMap::new(),
            blobs: sources.into_blobs(),
        };
        let mut problems = Vec::new();
        for (line, entry) in resolved {
            if let Err(problem) = entry.and_then(|entry| desired.insert(Entry { line, ..entry })) {
                problems.push((line, problem));
            }
        }
        desired.refuse(problems)?;
        Ok(desired)
    }
}

impl Desired {
    pub(super) fn deployments_in(&self, namespace: &str) -> Vec<&DeploymentName> {
        let ids = self.entries.keys().filter(|id| id.namespace() == Some(namespace));
        ids.filter_map(|id| if let Id::Deployment(name) = id { Some(name) } else { None }).collect()
    }

    fn insert(&mut self, entry: Entry) -> anyhow::Result<()> {
        let id = entry.definition.id();
        if let Some(first) = self.entries.get(&id) {
            return Err(anyhow!("{id} is already defined at line {}", first.line));
        }

        self.namespaces.extend(id.namespace().map(str::to_owned));
        self.entries.insert(id, entry);
        Ok(())
    }

    /// Fails with all problems and their lines, if there are any.
    pub(super) fn refuse(&self, mut problems: Vec<(usize, anyhow::Error)>) -> anyhow::Result<()> {
        if problems.is_empty() {
            return Ok(());
        }

        problems.sort_by_key(|(line, _problem)| *line);
        let file = &self.file;
        let error = fatal(Exit::Usage, format!("cannot apply {file}; nothing was changed"), "");
        Err(with_details(
            error,
            problems.iter().map(|(line, problem)| format!("{file}:{line}: {problem:#}")),
        ))
    }
}

fn lines_of_entries(text: &str) -> anyhow::Result<Lines> {
    let breaks: Vec<usize> = text.match_indices('\n').map(|(offset, _break)| offset).collect();
    let line_at = |offset: usize| 1 + breaks.partition_point(|other| *other < offset);

    let mut lines = Lines::new();
    for (table, value) in DeTable::parse(text)?.get_ref() {
        let Some(entries) = value.get_ref().as_array() else { continue };
        lines
            .insert(table.to_string(), entries.iter().map(|it| line_at(it.span().start)).collect());
    }
    Ok(lines)
}

/// The keys of a definition's entry, in the order of the file, each with its value in TOML. A
/// table becomes dotted keys, so that a change of one setting is a change of one line.
pub(super) fn keys_of(
    definition: &Definition,
    blobs: &Blobs,
    place: Place<'_>,
) -> anyhow::Result<Vec<(String, String)>> {
    let mut text = String::new();
    let output = toml::ser::ValueSerializer::new(&mut text);
    match definition.clone() {
        Definition::Publisher(publisher) => Serialize::serialize(&publisher, output),
        Definition::Deployment(id, digest, spec) => {
            let component = blobs.get(&digest).map(|it| &it[..]);
            DeploymentEntry::of(id, digest, *spec, component, place)?.serialize(output)
        }
        Definition::Policy(slot, policy) => {
            let component = blobs.get(&policy.digest).map(|it| &it[..]);
            PolicyEntry::of(slot, policy, component, place)?.serialize(output)
        }
        Definition::Quota(id, quota) => QuotaEntry::of(id, *quota).serialize(output),
        Definition::Schedule(spec) => ScheduleEntry::of(*spec, place)?.serialize(output),
    }?;

    let entry = DeValue::parse(&text)?;
    Ok(dotted_keys(&text, "", entry.get_ref().as_table().context("an entry is a table")?))
}

/// Cuts the keys and values out of the text of an inline table, which has quoted them as needed.
fn dotted_keys(text: &str, prefix: &str, table: &DeTable<'_>) -> Vec<(String, String)> {
    let mut in_order: Vec<_> = table.iter().collect();
    in_order.sort_by_key(|(key, _value)| key.span().start);

    let mut keys = Vec::new();
    for (key, value) in in_order {
        let key = format!("{prefix}{}", &text[key.span()]);
        let written = &text[value.span()];
        if let Some(inner) = value.get_ref().as_table() {
            keys.extend(dotted_keys(text, &format!("{key}."), inner));
        } else if let Some(items) =
            value.get_ref().as_array().filter(|_| written.len() > LIST_WIDTH_MAX)
        {
            let lines: String =
                items.iter().map(|it| format!("  {},\n", &text[it.span()])).collect();
            keys.push((key, format!("[\n{lines}]")));
        } else {
            keys.push((key, written.to_owned()));
        }
    }
    keys
}
