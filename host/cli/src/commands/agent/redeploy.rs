//! Combines the flags of `agent deploy` with the settings that a deployment already has.
//!
//! A flag comes first, then a stored setting, and then an option in the worker's source.

use quorate_node::source::{Description, Source, WorkerOptions};
use quorate_types::Digest;
use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, DeploymentState, DeploymentView, Replicas,
};
use quorate_types::service::Consistency;

use super::deploy::is_not_found;
use crate::args::deploy::{DeployArgs, DeployFlag, Unset};
use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::comma_list;

/// The command line of one deploy.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) args: &'a DeployArgs,
    /// The settings that the flags alone would give.
    pub(super) flags: &'a DeploymentSpec,
    /// Whether this command has deployed the same worker before, as `--watch` does.
    pub(super) is_repeat: bool,
}

/// The stored settings, without those that came from the previous source.
#[derive(Default)]
struct Kept {
    spec: DeploymentSpec,
    concurrency: Option<u32>,
    weight: Option<u32>,
}

/// Whether a deployment is being removed, and only waits for its replicas to stop.
pub(in crate::commands) fn is_undeployed(view: &DeploymentView) -> bool {
    view.state == DeploymentState::Stopping
        && view.desired == 0
        && view.spec.replicas != Replicas::Count(0)
}

fn description_of(component: &[u8]) -> Option<Description> {
    Some(Source::read(component).ok()??.description)
}

impl Session<'_> {
    /// The settings with which to deploy `component`, whose bytes the caller may not have.
    pub(super) async fn settings_for(
        &self,
        id: &DeploymentName,
        request: Request<'_>,
        component: Option<&[u8]>,
    ) -> anyhow::Result<DeploymentSpec> {
        let new = component.and_then(description_of);
        let mut kept = Kept::default();

        if !request.args.replace
            && let Some(stored) = self.stored_deployment(id).await?
        {
            let mut old = None;
            if let Some(new) = &new {
                old = description_of(&self.client.get_blob(stored.digest).await?);
                if let Some(old) = old.as_ref().filter(|_old| !request.is_repeat) {
                    check_is_same_worker(id, old, new)?;
                }
            }
            kept = Kept::new(stored.spec, &old.map(|it| it.options).unwrap_or_default());
        }

        for unset in &request.args.unset {
            kept.remove(unset);
        }
        Ok(kept.merge(request, new.map(|it| it.options).unwrap_or_default()))
    }

    /// The settings of a deployment that was rolled back, with the options of the restored source
    /// in place of those of the withdrawn one.
    pub(super) async fn settings_after_rollback(
        &self,
        withdrawn: Option<WorkerOptions>,
        restored: &DeploymentView,
    ) -> anyhow::Result<DeploymentSpec> {
        let spec = restored.spec.clone();
        let Some(withdrawn) = withdrawn else { return Ok(spec) };

        let options = self.worker_options(restored.digest).await?;
        Ok(Kept::new(spec, &withdrawn).over(options.unwrap_or_default()))
    }

    /// The options in a stored component, if it holds a worker's source.
    pub(super) async fn worker_options(
        &self,
        digest: Digest,
    ) -> anyhow::Result<Option<WorkerOptions>> {
        Ok(description_of(&self.client.get_blob(digest).await?).map(|it| it.options))
    }

    pub(super) async fn stored_deployment(
        &self,
        id: &DeploymentName,
    ) -> anyhow::Result<Option<DeploymentView>> {
        match self.client.deployment(id, Consistency::Linearizable).await {
            Ok(view) => Ok(Some(view).filter(|view| !is_undeployed(view))),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Many projects call their file `worker.py`, and one must not take the place of another.
fn check_is_same_worker(
    id: &DeploymentName,
    old: &Description,
    new: &Description,
) -> anyhow::Result<()> {
    let is_shared = |capability| old.capabilities.contains(capability);
    if old.capabilities.is_empty() || new.capabilities.iter().any(is_shared) {
        return Ok(());
    }

    let message = format!(
        "deployment {id} serves {}, and this worker serves none of them; nothing has changed",
        comma_list(&old.capabilities)
    );
    let next = "to run both, pass --name with another name; to replace that worker and its \
                settings, pass --replace";
    Err(fatal(Exit::Conflict, message, next))
}

impl Kept {
    fn new(mut spec: DeploymentSpec, source: &WorkerOptions) -> Self {
        spec.labels.retain(|name, value| source.labels.get(name) != Some(value));
        spec.swarms.retain(|swarm| !source.swarms.contains(swarm));

        let concurrency = Some(spec.slots).filter(|it| *it != source.concurrency.unwrap_or(1));
        let weight = Some(spec.weight).filter(|it| *it != source.weight.unwrap_or(1));
        Self { spec, concurrency, weight }
    }

    fn remove(&mut self, Unset { flag, entry }: &Unset) {
        let spec = &mut self.spec;
        let stays = |name: &String| entry.as_ref().is_some_and(|entry| entry != name);

        match flag {
            DeployFlag::On => spec.on.retain(|name, _value| stays(name)),
            DeployFlag::Label => spec.labels.retain(|name, _value| stays(name)),
            DeployFlag::Env => spec.env.retain(|name, _value| stays(name)),
            DeployFlag::Mount => spec.mounts.retain(|path, _mount| stays(path)),
            DeployFlag::Secret => spec.secrets.retain(stays),
            DeployFlag::Swarm => spec.swarms.retain(stays),
            DeployFlag::Http => {
                spec.set_http_rules(spec.http_rules().into_iter().filter(stays).collect());
            }
            DeployFlag::Tcp => spec.tcp.retain(stays),
            DeployFlag::Grant => spec.grants = None,
            DeployFlag::Capability => spec.capabilities = None,
            DeployFlag::Concurrency => self.concurrency = None,
            DeployFlag::Weight => self.weight = None,
            DeployFlag::Arg => spec.args.clear(),
            DeployFlag::SuccessStatus => spec.success_statuses.clear(),
            DeployFlag::TmpSize => spec.tmp_bytes = None,
            DeployFlag::Memory => spec.memory_bytes = None,
            DeployFlag::StandbyFor => spec.standby_for = None,
            DeployFlag::Passthrough => spec.passthrough = false,
            DeployFlag::StreamOutput => spec.stream_output = false,
            DeployFlag::Fresh => spec.fresh = false,
        }
    }

    /// Fills the settings that are not stored with the options of a source.
    fn over(self, source: WorkerOptions) -> DeploymentSpec {
        let Self { mut spec, concurrency, weight } = self;
        spec.slots = concurrency.or(source.concurrency).unwrap_or(1);
        spec.weight = weight.or(source.weight).unwrap_or(1);
        spec.labels = source.labels.into_iter().chain(spec.labels).collect();
        spec.swarms.extend(source.swarms);
        spec
    }

    fn merge(
        self,
        Request { args, flags, .. }: Request<'_>,
        source: WorkerOptions,
    ) -> DeploymentSpec {
        let mut spec = self.over(source);
        let flags = flags.clone();

        if args.every_node || args.replicas.is_some() {
            spec.replicas = flags.replicas;
        }
        spec.slots = args.concurrency.unwrap_or(spec.slots);
        spec.weight = args.weight.unwrap_or(spec.weight);

        // These lists are replaced whole, so that naming fewer grants or hosts narrows them.
        spec.grants = flags.grants.or(spec.grants);
        spec.capabilities = flags.capabilities.or(spec.capabilities);
        if !args.http.is_empty() {
            spec.http = flags.http;
            spec.http_public = flags.http_public;
        }
        if !args.tcp.is_empty() {
            spec.tcp = flags.tcp;
        }
        if !args.instance.args.is_empty() {
            spec.args = flags.args;
        }
        if !args.instance.success_statuses.is_empty() {
            spec.success_statuses = flags.success_statuses;
        }

        // A variable may become a secret, or the reverse.
        spec.env.retain(|name, _value| !flags.secrets.contains(name));
        spec.secrets.retain(|name| !flags.env.contains_key(name));
        spec.env.extend(flags.env);
        spec.secrets.extend(flags.secrets);
        spec.on.extend(flags.on);
        spec.mounts.extend(flags.mounts);
        spec.labels.extend(flags.labels);
        spec.swarms.extend(flags.swarms);

        spec.tmp_bytes = flags.tmp_bytes.or(spec.tmp_bytes);
        spec.memory_bytes = flags.memory_bytes.or(spec.memory_bytes);
        spec.standby_for = flags.standby_for.or(spec.standby_for);
        spec.passthrough |= flags.passthrough;
        spec.stream_output |= flags.stream_output;
        spec.fresh |= flags.fresh;
        spec
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::deploy::DeploymentCommand;
    use crate::args::{AgentCommand, Cli, Command};

    fn options(concurrency: u32, swarm: &str) -> WorkerOptions {
        let swarms = [swarm.to_owned()].into();
        WorkerOptions { concurrency: Some(concurrency), swarms, ..WorkerOptions::default() }
    }

    /// Deploys a source with new options, without flags, over one that has these settings.
    fn redeploy(slots: u32, swarms: &[&str]) -> DeploymentSpec {
        let cli = Cli::parse_from(["quorate", "agent", "deploy", "worker.py"]);
        let Command::Agent(AgentCommand::Deployment(DeploymentCommand::Deploy(args))) = cli.command
        else {
            panic!("expected `agent deploy`")
        };

        let mut stored = DeploymentSpec::default();
        stored.slots = slots;
        stored.swarms = swarms.iter().map(|&it| it.to_owned()).collect();

        let request = Request { args: &args, flags: &DeploymentSpec::default(), is_repeat: false };
        Kept::new(stored, &options(4, "old")).merge(request, options(8, "new"))
    }

    #[test]
    fn options_follow_the_source_and_earlier_flags_stay() {
        let followed = redeploy(4, &["old"]);
        assert_eq!((followed.slots, followed.swarms), (8, ["new".to_owned()].into()));

        let flagged = redeploy(1, &["old", "own"]);
        assert_eq!((flagged.slots, flagged.swarms), (1, ["new", "own"].map(str::to_owned).into()));
    }
}
