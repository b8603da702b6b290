//! `quorate apply`: reads a file, checks it, prints the differences and makes the changes.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::anyhow;
use futures::future::join_all;
use quorate_client::{Client, PolicySource};
use quorate_types::Digest;
use quorate_types::plugin::RegistryChange;
use quorate_types::policy_rules::RequestedRules;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::service::RolloutAction;
use serde::Serialize;

use super::builtins::Builtins;
use super::check::check;
use super::components::{download_component, parts_of};
use super::file::{Desired, SetupFile};
use super::live::Live;
use super::plan::{Action, Change, Diff, Plan};
use super::{Definition, FILE_NAME, Id};
use crate::args::setup::ApplyArgs;
use crate::commands::{Session, upload};
use crate::exit::{Exit, fatal, with_details};
use crate::output::{notice, warn};

#[derive(Serialize)]
struct Report {
    dry_run: bool,
    changes: Vec<Diff>,
    unchanged: usize,
}

impl Report {
    fn summary(&self) -> String {
        let count = |action| self.changes.iter().filter(|diff| diff.action == action).count();
        let [created, updated, removed] =
            [Action::Create, Action::Update, Action::Remove].map(count);
        let changes = if self.changes.is_empty() {
            "nothing to change".to_owned()
        } else if self.dry_run {
            format!("dry run: {created} to create, {updated} to update, {removed} to remove")
        } else {
            format!("{created} created, {updated} updated, {removed} removed")
        };
        format!("{changes}, {} unchanged", self.unchanged)
    }
}

/// The work that earlier changes have done for the later ones.
#[derive(Default)]
struct Prepared {
    /// The namespaces whose deployments run.
    awaited: BTreeSet<String>,
    stored: BTreeSet<Digest>,
}

impl Session<'_> {
    pub(in crate::commands) async fn apply_setup(&self, args: &ApplyArgs) -> anyhow::Result<()> {
        let path = if args.file.is_dir() { args.file.join(FILE_NAME) } else { args.file.clone() };
        let file = SetupFile::read(&path)?;
        if args.file.is_dir() {
            check_is_only_file(&args.file)?;
        }

        let mut live = Live::open(&self.client).await?;
        let releases = live.registry.as_ref().map(|registry| &registry.releases[..]);
        let mut desired = file.resolve(self.global.namespace(), releases, &live.builtins)?;
        self.check_within_namespace(&desired)?;
        if desired.entries.is_empty()
            && desired.namespaces.is_empty()
            && !desired.prune_shared_policies
        {
            warn(
                "the file defines nothing and names no namespace, so nothing is changed or pruned",
            );
        }

        // Stored plugins are checked and ordered like those in files.
        for digest in desired.entries.values().filter_map(|entry| entry.definition.component()) {
            download_component(&self.client, digest, &mut desired.blobs).await?;
        }
        desired.default_error_modes();
        live.read(&self.client, &desired.namespaces).await?;
        let plan = Plan::new(&desired, &live, args.prune);
        check(&self.client, &desired, &live, &plan).await?;

        let diffs = plan.changes.iter().map(|change| change.diff(&live.builtins));
        let changes = diffs.collect::<anyhow::Result<_>>()?;
        let report = Report { dry_run: args.dry_run, changes, unchanged: plan.unchanged };
        if !self.output.is_json() {
            self.output.info_lines(report.changes.iter().flat_map(Diff::lines))?;
        }
        plan.notes.iter().for_each(|note| notice(&format!("note: {note}")));

        if !args.dry_run {
            self.make_changes(&desired, &live.builtins, &plan, args.no_wait).await?;
        }
        self.output.emit(&report, Report::summary)
    }

    /// The flag or the variable confines the file.
    fn check_within_namespace(&self, desired: &Desired) -> anyhow::Result<()> {
        let Some(given) = self.global.given_namespace() else { return Ok(()) };
        let source = self.global.namespace_source();

        let outside = desired.entries.iter().filter(|(id, _entry)| id.namespace() != Some(given));
        let problems = outside
            .map(|(id, entry)| (entry.line, anyhow!("{id} reaches beyond {source} `{given}`")));
        desired.refuse(problems.collect())?;
        if desired.prune_shared_policies {
            let message = format!("`prune_shared_policies` reaches beyond {source} `{given}`");
            return Err(fatal(Exit::Usage, message, "remove one of them"));
        }

        let Some(other) = desired.namespaces.iter().find(|it| *it != given) else { return Ok(()) };
        let message = format!("`namespaces` lists `{other}`, but {source} is `{given}`");
        Err(fatal(Exit::Usage, message, "remove one of them"))
    }

    async fn make_changes(
        &self,
        desired: &Desired,
        builtins: &Builtins,
        plan: &Plan,
        no_wait: bool,
    ) -> anyhow::Result<()> {
        let mut prepared = Prepared::default();
        let mut done = 0;
        let failure = |change: &Change, error: anyhow::Error, done: usize| {
            let total = plan.changes.len();
            let progress =
                format!("{done} of {total} changes were made; another apply makes the rest");
            with_details(error.context(format!("cannot change {}", change.id)), [progress])
        };

        for batch in plan.batches(&desired.blobs) {
            for change in batch {
                let ready = self.prepare(desired, change, no_wait, &mut prepared).await;
                ready.map_err(|error| failure(change, error, done))?;
            }

            // Every request is awaited even if one fails, so that the count is exact.
            let make = |change| make_change(&self.client, desired, builtins, change);
            let results = join_all(batch.iter().map(make)).await;
            done += results.iter().filter(|result| result.is_ok()).count();
            for (change, result) in batch.iter().zip(results) {
                result.map_err(|error| failure(change, error, done))?;
            }
        }

        // An unchanged deployment counts too, or repeating a failed apply would succeed.
        if !no_wait {
            for namespace in &desired.namespaces {
                self.await_deployments(desired, namespace).await?;
            }
        }
        Ok(())
    }

    /// Uploads a change's blobs, and lets a removed deployment serve until its successor runs.
    async fn prepare(
        &self,
        desired: &Desired,
        change: &Change,
        no_wait: bool,
        Prepared { awaited, stored }: &mut Prepared,
    ) -> anyhow::Result<()> {
        if let Id::Deployment(old) = &change.id
            && change.after.is_none()
            && !no_wait
            && awaited.insert(old.namespace.clone())
        {
            // An earlier apply may have created the successor, which is now unchanged.
            self.await_deployments(desired, &old.namespace).await?;
        }

        stored.extend(change.before.iter().flat_map(Definition::blobs));
        let component = change.after.as_ref().and_then(Definition::component);
        if let Some(component) = component.filter(|digest| stored.insert(*digest)) {
            parts_of(component, &desired.blobs).upload(&self.client).await?;
        }
        for digest in change.after.iter().flat_map(Definition::blobs) {
            if stored.insert(digest) {
                upload(&self.client, desired.blobs[&digest].clone()).await?;
            }
        }
        Ok(())
    }

    async fn await_deployments(&self, desired: &Desired, namespace: &str) -> anyhow::Result<()> {
        for id in desired.deployments_in(namespace) {
            if self.settled(id).await?.is_none() {
                let message = format!("deployment {id} was removed meanwhile");
                return Err(fatal(Exit::Conflict, message, "quorate audit ls"));
            }
        }
        Ok(())
    }
}

/// Refuses a folder with other TOML files, which a user of `kubectl apply` expects to be read.
fn check_is_only_file(dir: &Path) -> anyhow::Result<()> {
    let Ok(entries) = dir.read_dir() else { return Ok(()) };
    let mut ignored: Vec<String> = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name != FILE_NAME && name.to_lowercase().ends_with(".toml"))
        .collect();
    if ignored.is_empty() {
        return Ok(());
    }

    ignored.sort_unstable();
    let others = ignored.join(", ");
    let message = format!("only {FILE_NAME} is read from {}, and not {others}", dir.display());
    let next = format!("move their entries into it, or pass -f {}", dir.join(FILE_NAME).display());
    Err(fatal(Exit::Usage, message, next))
}

async fn make_change(
    client: &Client,
    desired: &Desired,
    builtins: &Builtins,
    change: &Change,
) -> anyhow::Result<()> {
    let Some(after) = &change.after else { return remove(client, &change.id).await };
    match after {
        Definition::Publisher(publisher) => {
            client.change_registry(&RegistryChange::Trust(publisher.clone())).await?;
        }
        Definition::Deployment(id, digest, spec) => {
            let mut scaled = change.before.clone();
            if let Some(Definition::Deployment(.., old)) = &mut scaled {
                old.replicas = spec.replicas;
            }
            // Unlike a deploy, scaling does not reload the replicas that stay.
            if scaled == change.after {
                client.scale(id, spec.replicas).await?;
            } else {
                client.deploy(id, *digest, spec).await?;
            }
        }
        Definition::Policy(slot, policy) => {
            if let Some(epoch) = change.withdraws {
                client.control_rollout(&slot.to_string(), epoch, RolloutAction::RollBack).await?;
                return Ok(());
            }

            // During an upgrade, the node that applies a built-in policy may have another build.
            let is_current = builtins.current(policy.digest) == policy.digest;
            let source = if is_current && builtins.name(policy.digest) == Some(&policy.name) {
                PolicySource::Builtin(policy.name.clone())
            } else {
                PolicySource::Blob(policy.digest, policy.name.clone())
            };
            let options = desired.entries[&change.id].options.clone();
            let rules = RequestedRules::new(Some(policy.rules.on_error), policy.rules.refused_ppm);
            client.apply_policy_with(&slot.to_string(), source, options, rules).await?;
        }
        Definition::Quota(id, quota) => client.set_quota(id, quota).await?,
        Definition::Schedule(new) => {
            if let Some(Definition::Schedule(old)) = &change.before {
                return update_schedule(client, old, new).await;
            }
            client.add_schedule(new).await?;
        }
    }
    Ok(())
}

async fn remove(client: &Client, id: &Id) -> anyhow::Result<()> {
    match id {
        Id::Publisher(_) => unreachable!("publishers are not pruned"),
        Id::Deployment(id) => client.undeploy(id).await?,
        Id::Policy(slot) => client.remove_policy(&slot.to_string()).await?,
        Id::Quota(id) => client.remove_quota(id).await?,
        Id::Schedule(id) => client.remove_schedule(id).await?,
    }
    Ok(())
}

async fn update_schedule(
    client: &Client,
    old: &ScheduleSpec,
    new: &ScheduleSpec,
) -> anyhow::Result<()> {
    let id = new.id();
    let mut toggled = old.clone();
    toggled.paused = new.paused;
    if toggled == *new {
        let toggled = if new.paused {
            client.pause_schedule(&id).await
        } else {
            client.resume_schedule(&id).await
        };
        return Ok(toggled?);
    }

    Ok(client.replace_schedule(new).await?)
}
