//! `quorate apply`: reads a file, checks it, prints the differences and makes the changes.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use quorate_client::{Client, PolicySource};
use quorate_types::plugin::RegistryChange;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::service::RolloutAction;
use serde::Serialize;

use super::builtins::Builtins;
use super::check::check;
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

impl Session<'_> {
    pub(in crate::commands) async fn apply_setup(&self, args: &ApplyArgs) -> anyhow::Result<()> {
        let path = if args.file.is_dir() { args.file.join(FILE_NAME) } else { args.file.clone() };
        let file = SetupFile::read(&path)?;
        if args.file.is_dir() {
            warn_of_ignored_files(&args.file, args.prune);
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
            if let Entry::Vacant(missing) = desired.blobs.entry(digest) {
                missing.insert(self.client.get_blob(digest).await?);
            }
        }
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
            self.make_changes(&desired, &live.builtins, &plan.changes, args.no_wait).await?;
        }
        self.output.emit(&report, Report::summary)
    }

    /// `--namespace` confines the file. QUORATE_NAMESPACE is only a default for its entries.
    fn check_within_namespace(&self, desired: &Desired) -> anyhow::Result<()> {
        if !self.global.is_flag("namespace") {
            return Ok(());
        }

        let given = self.global.namespace();
        let outside = desired.entries.iter().filter(|(id, _entry)| id.namespace() != Some(given));
        let problems = outside
            .map(|(id, entry)| (entry.line, anyhow!("{id} reaches beyond --namespace `{given}`")));
        desired.refuse(problems.collect())?;
        if desired.prune_shared_policies {
            let message = format!("`prune_shared_policies` reaches beyond --namespace `{given}`");
            return Err(fatal(Exit::Usage, message, "remove one of them"));
        }

        let Some(other) = desired.namespaces.iter().find(|it| *it != given) else { return Ok(()) };
        let message = format!("`namespaces` lists `{other}`, but --namespace is `{given}`");
        Err(fatal(Exit::Usage, message, "remove one of them"))
    }

    async fn make_changes(
        &self,
        desired: &Desired,
        builtins: &Builtins,
        changes: &[Change],
        no_wait: bool,
    ) -> anyhow::Result<()> {
        let mut awaited = BTreeSet::new();
        let mut stored = BTreeSet::new();

        for (done, change) in changes.iter().enumerate() {
            let step = async {
                if let Id::Deployment(old) = &change.id
                    && change.after.is_none()
                    && !no_wait
                    && awaited.insert(&old.namespace)
                {
                    // An earlier apply may have created the successor, which is now unchanged.
                    self.await_deployments(desired, &old.namespace).await?;
                }
                stored.extend(change.before.iter().flat_map(Definition::blobs));
                for digest in change.after.iter().flat_map(Definition::blobs) {
                    if stored.insert(digest) {
                        upload(&self.client, desired.blobs[&digest].clone()).await?;
                    }
                }
                make_change(&self.client, desired, builtins, change).await
            };
            step.await.with_context(|| format!("cannot change {}", change.id)).map_err(
                |error| {
                    let total = changes.len();
                    with_details(
                        error,
                        [format!(
                            "{done} of {total} changes were made; another apply makes the rest"
                        )],
                    )
                },
            )?;
        }

        // An unchanged deployment counts too, or repeating a failed apply would succeed.
        if !no_wait {
            for namespace in &desired.namespaces {
                self.await_deployments(desired, namespace).await?;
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

/// Names the other TOML files in a folder, which a user of `kubectl apply` expects to be read.
fn warn_of_ignored_files(dir: &Path, prune: bool) {
    let Ok(entries) = dir.read_dir() else { return };
    let mut ignored: Vec<String> = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name != FILE_NAME && name.to_lowercase().ends_with(".toml"))
        .collect();
    if ignored.is_empty() {
        return;
    }

    ignored.sort_unstable();
    let effect = if prune { ", so --prune treats their entries as unlisted" } else { "" };
    warn(format!(
        "only {FILE_NAME} is read from {}; these files are ignored{effect}: {}",
        dir.display(),
        ignored.join(", ")
    ));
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

            // A node of an earlier release does not list its builds, but it can look up a name.
            let is_current = builtins.current(policy.digest) == policy.digest;
            let source = if is_current && builtins.name(policy.digest) == Some(&policy.name) {
                PolicySource::Builtin(policy.name.clone())
            } else {
                PolicySource::Blob(policy.digest, policy.name.clone())
            };
            let options = desired.entries[&change.id].options.clone();
            client.apply_policy_with(&slot.to_string(), source, options, policy.rules).await?;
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
