//! Hot reload for `quorate dev --plugin DIR`. Each source change is rebuilt and applied to the
//! running cluster through an ordinary rollout.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use notify::{EventKind, RecommendedWatcher, RecursiveMode, Watcher as _};
use quorate_client::{Client, PolicySource};
use quorate_node::conformance::{agent_name, pick_fuel};
use quorate_node::program_name;
use quorate_types::Digest;
use quorate_types::plugin::agent_slot;
use quorate_types::rollout::Plan;
use quorate_types::service::Consistency;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::commands::policy::replay;
use crate::context::Context;
use crate::exit::{Exit, fatal};
use crate::local::LocalAgent;
use crate::output::{Output, notice, notice_lines, quote};
use crate::plugin::project::{Project, World};
use crate::plugin::{self, build};

/// Editors save in several steps, so wait until the files have been unchanged for this long.
const DEBOUNCE: Duration = Duration::from_millis(150);
const IGNORED_DIRS: [&str; 4] = ["target", "node_modules", "__pycache__", ".git"];
const SLOTS: u32 = 4;
/// Interval between retries of a failed apply. Another rollout may have occupied the slot.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct LivePlugin {
    dir: PathBuf,
    project: Project,
    component: Bytes,
    digest: Digest,
    file: PathBuf,
    /// The policy slot. An agent's slot is derived from the name that its component declares.
    slot: String,
    /// Fuel per pick, for a balancer.
    fuel: Option<u64>,
    /// The digest of the build that is deployed, or that failed permanently.
    applied: Option<Digest>,
    /// The last error printed, to avoid repeating it.
    last_error: String,
}

impl LivePlugin {
    pub(crate) fn build(dir: &Path) -> anyhow::Result<Self> {
        Self::build_for(dir, None)
    }

    /// With a `known_slot`, an agent is not compiled just to learn its name. The nodes check it.
    fn build_for(dir: &Path, known_slot: Option<String>) -> anyhow::Result<Self> {
        let dir = dir.canonicalize().map_err(|_gone| {
            let is_inside = Project::read(Path::new(".")).is_ok();
            let next = if is_inside { "quorate dev --plugin ." } else { "quorate plugin new NAME" };
            fatal(Exit::NotFound, format!("{} does not exist", dir.display()), next)
        })?;
        let project = Project::read(&dir)?;
        let file = build::build(&dir, &project)?;
        let component = Bytes::from(plugin::read(&file)?);
        let failed = |reason| {
            let message = format!("{} is not a valid plugin: {reason}", file.display());
            fatal(Exit::Failed, message, format!("quorate plugin test {}", quote(dir.display())))
        };
        let (slot, fuel) = match project.world {
            World::Agent => match known_slot {
                Some(slot) => (slot, None),
                None => {
                    let name = agent_name(&component).map_err(failed)?;
                    (agent_slot(&name.unwrap_or_else(|| program_name(&component, &file))), None)
                }
            },
            World::Failure => ("failure".to_owned(), None),
            World::Balancer => {
                ("balancer".to_owned(), Some(pick_fuel(&component).map_err(failed)?))
            }
        };
        let digest = Digest::of(&component);
        let last_error = String::new();
        Ok(Self { dir, project, component, digest, file, slot, fuel, applied: None, last_error })
    }

    pub(crate) fn agent(&self, node: u8, http: &[String], tcp: &[String]) -> Option<LocalAgent> {
        (self.project.world == World::Agent).then(|| LocalAgent {
            name: format!("{}-{node}", self.project.name),
            plugin: self.file.display().to_string(),
            slots: SLOTS,
            http: http.to_vec(),
            tcp: tcp.to_vec(),
            swarms: Vec::new(),
        })
    }

    /// Rebuilds the plugin. Returns whether the result still has to be applied.
    async fn rebuild(&mut self) -> anyhow::Result<bool> {
        let (dir, slot) = (self.dir.clone(), Some(self.slot.clone()));
        let next = tokio::task::spawn_blocking(move || Self::build_for(&dir, slot)).await??;
        let (before, applied) = (self.fuel, self.applied);
        let is_new = next.digest != self.digest;
        *self = Self { applied, ..next };
        if !is_new {
            // Retry an unchanged build if it has not been applied yet.
            let is_pending = applied != Some(self.digest);
            if !is_pending {
                notice(&format!("{} is unchanged", self.project.name));
            }
            return Ok(is_pending);
        }
        if let (Some(before), Some(now)) = (before, self.fuel) {
            let change = match (now.saturating_sub(before), before.saturating_sub(now)) {
                (0, 0) => "unchanged".to_owned(),
                (0, less) => format!("{less} less than before"),
                (more, _) => format!("{more} more than before"),
            };
            notice(&format!("a pick costs {now} fuel, {change}"));
        }
        Ok(true)
    }

    /// Prints a new error. The previous version keeps running. Conflicts and quorum loss are
    /// retried; other errors wait for the next source change.
    fn report(&mut self, result: anyhow::Result<()>) {
        let Err(error) = result else { return self.last_error.clear() };
        let (exit, next) = crate::exit::classify(&error);
        if !matches!(exit, Exit::Conflict | Exit::NoQuorum) {
            self.applied = Some(self.digest);
        }
        let (message, details) = crate::exit::describe(&error);
        let text = format!("{}: {message}", self.project.name);
        if text != self.last_error {
            notice(&text);
            notice_lines(
                details.into_iter().chain((!next.is_empty()).then(|| format!("next: {next}"))),
            );
            self.last_error = text;
        }
    }

    /// Applies the build. The first attempt for a balancer also reports how its choices differ.
    async fn apply(
        &mut self,
        client: &Client,
        cluster: &Context,
        output: Output,
    ) -> anyhow::Result<()> {
        if self.project.world == World::Balancer
            && self.last_error.is_empty()
            && let Some(replay) = replay::compare(&self.file.display().to_string(), cluster).await?
        {
            let (changed, all) = (replay.changed, replay.decisions);
            notice(&format!("{changed} of the last {all} decisions would have been different"));
        }
        let source = PolicySource::Component(self.component.clone(), self.project.name.clone());
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        let terms = quorate_client::PolicyOptions { allow_slow: true, plan, ..Default::default() };
        let applied = client.apply_policy(&self.slot, source, terms).await?;
        let (name, epoch) = (&self.project.name, applied.epoch.0);
        self.applied = Some(self.digest);
        let digest = self.digest.short();
        output.info(&format!("{name} ({digest}) is in slot {} as epoch {epoch}", self.slot))
    }
}

struct SourceWatcher {
    changed: UnboundedReceiver<PathBuf>,
    _watcher: RecommendedWatcher,
}

impl SourceWatcher {
    fn new(plugins: &[LivePlugin]) -> anyhow::Result<Self> {
        let (sender, changed) = unbounded_channel();
        let mut watcher =
            notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
                let Ok(event) = event else { return };
                let reads = matches!(event.kind, EventKind::Access(_));
                for path in event.paths.into_iter().filter(|path| !reads && is_source(path)) {
                    // A send fails only after the receiver is dropped.
                    sender.send(path).ok();
                }
            })
            .context("cannot watch for changes")?;
        for plugin in plugins {
            let watched = watcher.watch(&plugin.dir, RecursiveMode::Recursive);
            watched.with_context(|| format!("cannot watch {}", plugin.dir.display()))?;
        }
        Ok(Self { changed, _watcher: watcher })
    }

    /// Returns the next debounced batch of changed paths, which is empty after `timeout`.
    async fn next(&mut self, timeout: Option<Duration>) -> Vec<PathBuf> {
        let first = match timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, self.changed.recv()).await.ok().flatten()
            }
            None => self.changed.recv().await,
        };
        let mut paths: Vec<PathBuf> = first.into_iter().collect();
        while let Ok(Some(path)) = tokio::time::timeout(DEBOUNCE, self.changed.recv()).await {
            paths.push(path);
        }
        paths
    }
}

fn is_source(path: &Path) -> bool {
    let is_ignored = |part: &OsStr| IGNORED_DIRS.iter().any(|name| part == *name);
    path.extension() != Some(OsStr::new("wasm")) && !path.iter().any(is_ignored)
}

/// Applies the policies, then rebuilds and applies each plugin when it changes. Returns only with
/// an error that editing a source cannot fix.
pub(crate) async fn watch(
    mut plugins: Vec<LivePlugin>,
    client: &Client,
    cluster: &Context,
    output: Output,
) -> anyhow::Result<()> {
    let mut changes = SourceWatcher::new(&plugins)?;
    // A restarted cluster still has the previous build in its slots, even for agents.
    let slots = client.policies(Consistency::Linearizable).await?.policies;
    for plugin in &mut plugins {
        let is_occupied = slots.iter().any(|policy| policy.slot == plugin.slot);
        if plugin.project.world != World::Agent || is_occupied {
            let applied = plugin.apply(client, cluster, output).await;
            plugin.report(applied);
        } else {
            // The nodes already host this build, from their config files.
            plugin.applied = Some(plugin.digest);
            notice(&format!("{} is running on every node", plugin.project.name));
        }
    }
    loop {
        let is_pending = plugins.iter().any(|plugin| plugin.applied != Some(plugin.digest));
        let paths = changes.next(is_pending.then_some(RETRY_INTERVAL)).await;
        for plugin in &mut plugins {
            let result = if paths.iter().any(|path| path.starts_with(&plugin.dir)) {
                match plugin.rebuild().await {
                    Ok(true) => plugin.apply(client, cluster, output).await,
                    Ok(false) => Ok(()),
                    Err(error) => Err(error),
                }
            } else if paths.is_empty() && plugin.applied != Some(plugin.digest) {
                plugin.apply(client, cluster, output).await
            } else {
                continue;
            };
            plugin.report(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_outputs_are_not_sources() {
        for (path, source) in [
            ("/p/src/lib.rs", true),
            ("/p/plugin.toml", true),
            ("/p/p.wasm", false),
            ("/p/target/debug/x", false),
            ("/p/__pycache__/a.pyc", false),
        ] {
            assert_eq!(is_source(Path::new(path)), source, "{path}");
        }
    }
}
