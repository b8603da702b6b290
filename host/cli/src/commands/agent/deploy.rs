//! `quorate agent deploy`, `scale`, `undeploy` and `deployments`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indicatif::HumanBytes;
use quorate_client::{ClientError, PolicySource};
use quorate_node::source::Source;
use quorate_node::{Grant, World, builtin, program_name};
use quorate_types::Digest;
use quorate_types::deployment::{
    DeploymentDetail, DeploymentName, DeploymentSpec, DeploymentState, DeploymentView, KeptVersion,
    Replicas,
};
use quorate_types::problem::ProblemKind;
use quorate_types::routing::check_agent_labels;
use quorate_types::secret::check_variables;
use quorate_types::service::Consistency;
use serde_json::json;

use super::redeploy::Request;
use super::{check_is_agent, declared_name, instance, not_a_component};
use crate::args::deploy::{DeployArgs, DeploymentCommand, ScaleArgs};
use crate::args::strings::{Label, Setting, tcp_strings, to_strings};
use crate::args::value::Choice;
use crate::commands::wait_hint::with_hint;
use crate::commands::{Session, consistency, or_dash, prior_state};
use crate::deadline;
use crate::exit::{Exit, fatal};
use crate::output::{Table, comma_list, notice, quote};
use crate::plugin::parts::Parts;
use crate::plugin::source::is_source;
use crate::plugin::{PluginRef, warn_of_fake_network};

pub(super) const CHECKING: &str = "note: waiting for the leader to compile and check the component";
/// A component of this size compiles in a second or two.
const COMPILED_HERE_BYTES_MAX: usize = 2 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before a command first says what it waits for, and between such notes.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);
/// Without `--timeout`, a command gives up on replicas that cannot run after this long,
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(3);
/// and on replicas that are still starting or stopping after this long. A stopping replica first
/// finishes its work, which may take ten minutes by default.
const WAIT_TIMEOUT: Duration = Duration::from_secs(630);

/// A component that the cluster holds as a blob.
struct Stored {
    /// The name of its deployment.
    name: String,
    digest: Digest,
    /// Absent for a plugin that the cluster had already.
    bytes: Option<Bytes>,
}

impl Session<'_> {
    pub(super) async fn deployment(&self, cmd: &DeploymentCommand) -> anyhow::Result<()> {
        let id = |name| DeploymentName::new(self.global.namespace(), name);
        match cmd {
            DeploymentCommand::Deploy(args) => self.deploy(args).await,
            DeploymentCommand::Scale(ScaleArgs { name, count, replicas, no_wait, .. }) => {
                let replicas = count.or(*replicas).map_or(Replicas::EveryNode, Replicas::Count);
                self.finish(self.client.scale(&id(name), replicas).await?, *no_wait).await
            }
            DeploymentCommand::Undeploy { name, no_wait } => {
                let id = id(name);
                self.client.undeploy(&id).await?;
                let is_gone = !no_wait && self.settled(&id).await?.is_none();
                let done = json!({ "namespace": id.namespace, "name": name, "removed": is_gone });
                let state = if is_gone { "is removed" } else { "is being removed" };
                self.output.emit(&done, |_| format!("deployment `{name}` {state}"))
            }
            DeploymentCommand::Deployments { name: Some(name), stale } => {
                let detail = self.client.deployment_detail(&id(name), consistency(*stale)).await?;
                self.output.item(&detail, fields)
            }
            DeploymentCommand::Deployments { name: None, stale } => {
                let namespace = self.global.given_namespace();
                let all = self.client.deployments(namespace, consistency(*stale)).await?;
                self.output.list(&all, &all.deployments, rows)
            }
            DeploymentCommand::Logs(args) => self.logs(args).await,
        }
    }

    async fn deploy(&self, args: &DeployArgs) -> anyhow::Result<()> {
        let mut flags = spec_of(args)?;
        for archive in instance::apply(&args.instance, &mut flags)?.into_values() {
            crate::commands::upload(&self.client, archive).await?;
        }

        let request = Request { args, flags: &flags, is_repeat: false };
        if is_source(Path::new(&*args.component)) {
            return self.deploy_source(request).await;
        }
        if args.watch {
            let message = "--watch needs a worker's source file, such as worker.py".to_owned();
            return Err(fatal(Exit::Usage, message, "for a plugin: quorate dev --plugin DIR"));
        }

        // The node looks a release up, because a token for one namespace cannot list the plugins.
        let release = args.component.parse().ok().filter(|_| !Path::new(&*args.component).exists());
        let Some(PluginRef { name, version }) = release else {
            let Stored { name, digest, bytes } = self.store(args, &flags).await?;
            let id = DeploymentName::new(self.global.namespace(), &name);
            let spec = self.settings_for(&id, request, bytes.as_deref()).await?;
            return self.commit(&id, self.client.deploy(&id, digest, &spec), args.no_wait).await;
        };

        let id =
            DeploymentName::new(self.global.namespace(), args.name.as_deref().unwrap_or(&name));
        let spec = self.settings_for(&id, request, None).await?;
        self.commit(&id, self.client.deploy_release(&id, &name, version, &spec), args.no_wait).await
    }

    /// Sends a deployment's `request`, and says what it has changed.
    pub(super) async fn commit(
        &self,
        id: &DeploymentName,
        request: impl Future<Output = Result<DeploymentView, ClientError>>,
        no_wait: bool,
    ) -> anyhow::Result<()> {
        let before = prior_state(self.client.deployment(id, Consistency::Linearizable).await)?;
        let view = with_hint(request, async { notice(CHECKING) }).await?;

        if let Ok(before) = before {
            print_changes(&before, &view);
        }
        self.finish(view, no_wait).await
    }

    /// Makes sure that the cluster stores a component.
    async fn store(&self, args: &DeployArgs, spec: &DeploymentSpec) -> anyhow::Result<Stored> {
        let component = &*args.component;
        let name = args.name.as_deref();
        let shipped = builtin::find(component).filter(|found| found.world == World::Agent);
        let (bytes, mut name) = match (shipped, name.map(str::to_owned)) {
            (Some(found), name) => {
                (Bytes::from_static(found.bytes), name.or_else(|| Some(found.name.to_owned())))
            }
            (None, name) => match self.source_of(component, None).await? {
                PolicySource::Blob(digest, plugin) => {
                    return Ok(Stored { name: name.unwrap_or(plugin), digest, bytes: None });
                }
                PolicySource::Component(bytes, _stem) => (bytes, name),
                PolicySource::Builtin(other) => return Err(not_a_component(&other)),
            },
        };
        check_is_agent(component, &bytes)?;
        warn_of_fake_network(component, &bytes);
        let has_source = Source::read(&bytes).is_ok_and(|source| source.is_some());
        if name.is_none() && (has_source || bytes.len() <= COMPILED_HERE_BYTES_MAX) {
            name = Some(declared_name(component, &bytes)?);
        }
        let digest = Parts::split(bytes.clone())?.upload(&self.client).await?;
        if let Some(name) = name {
            return Ok(Stored { name, digest, bytes: Some(bytes) });
        }

        // Only running a component reveals its name, and the leader has to compile it anyway.
        let file = crate::plugin::project::try_component_of(component.into())?;
        let id = DeploymentName::new(self.global.namespace(), &program_name(&bytes, &file));
        let check = self.client.check_deployment(&id, digest, spec);
        let name = match with_hint(check, async { notice(CHECKING) }).await {
            Ok(checked) => checked.plugin,
            // The deployment itself reports the error, under its real name.
            Err(_) => declared_name(component, &bytes)?,
        };
        Ok(Stored { name, digest, bytes: Some(bytes) })
    }

    async fn finish(&self, view: DeploymentView, no_wait: bool) -> anyhow::Result<()> {
        let id = DeploymentName::new(&view.namespace, &view.name);
        let view = if no_wait { Some(view) } else { self.settled(&id).await? };
        let removed = || {
            let message = format!("deployment {id} was removed meanwhile");
            fatal(Exit::Conflict, message, "quorate audit ls")
        };
        self.output.emit(&view.ok_or_else(removed)?, summary)
    }

    /// Waits until the deployments of a plugin run its current version.
    pub(super) async fn await_upgrade(&self, plugin: &str) -> anyhow::Result<usize> {
        // The upgrade itself has succeeded, even if its progress cannot be read.
        let Ok(all) = self.client.deployments(None, Consistency::Linearizable).await else {
            return Ok(0);
        };
        let mut own = all.deployments;
        own.retain(|deployment| deployment.plugin == plugin);
        for DeploymentView { namespace, name, .. } in &own {
            self.await_revision(&DeploymentName::new(namespace, name)).await?;
        }
        Ok(own.len())
    }

    /// Waits until the replicas have the deployment's current component and secrets. Replicas that
    /// no node can host do not count.
    pub(crate) async fn await_revision(&self, id: &DeploymentName) -> anyhow::Result<()> {
        let is_current = |view: &DeploymentView| {
            let pending = [DeploymentState::Starting, DeploymentState::Waiting];
            view.replicas.iter().all(|replica| !pending.contains(&replica.state))
        };
        self.wait_until(id, is_current).await.map(drop)
    }

    pub(crate) async fn settled(
        &self,
        id: &DeploymentName,
    ) -> anyhow::Result<Option<DeploymentView>> {
        self.wait_until(id, |view| view.state == DeploymentState::Running).await
    }

    /// Polls a deployment until it is done or gone, and says what it waits for.
    async fn wait_until(
        &self,
        id: &DeploymentName,
        is_done: impl Fn(&DeploymentView) -> bool,
    ) -> anyhow::Result<Option<DeploymentView>> {
        let started = Instant::now();
        let (mut unblocked, mut noted) = (started, (started, String::new()));
        loop {
            let view = match self.client.deployment(id, Consistency::Linearizable).await {
                Ok(view) if is_done(&view) => return Ok(Some(view)),
                Ok(view) => view,
                Err(error) if is_not_found(&error) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            if view.state != DeploymentState::Waiting {
                unblocked = Instant::now();
            }
            let (text, is_patient) = (summary(&view), self.global.is_flag("timeout"));
            let is_late = unblocked.elapsed() > BLOCKED_TIMEOUT || started.elapsed() > WAIT_TIMEOUT;
            if deadline::has_passed() || is_late && !is_patient {
                let (name, namespace) = (quote(&id.name), quote(&id.namespace));
                let next = format!(
                    "the change is committed, and the cluster keeps trying; see: quorate agent \
                     deployments {name} -n {namespace}"
                );
                return Err(fatal(Exit::NoQuorum, text, next));
            }
            if noted.0.elapsed() > NOTE_INTERVAL && noted.1 != text {
                notice(&format!("note: {text}"));
                noted = (Instant::now(), text);
            }
            tokio::time::sleep(POLL_INTERVAL.max(started.elapsed() / 20).min(10 * POLL_INTERVAL))
                .await;
        }
    }
}

pub(in crate::commands) fn is_not_found(error: &ClientError) -> bool {
    error.kind() == Some(ProblemKind::NotFound)
}

/// Parses the values of `--env`.
pub(crate) fn parse_env(settings: &[Setting]) -> Result<BTreeMap<String, String>, String> {
    let mut env = BTreeMap::new();
    for setting in settings {
        let (name, value) = setting.split_once('=').ok_or("--env needs NAME=VALUE")?;
        if env.insert(name.to_owned(), value.to_owned()).is_some_and(|other| other != value) {
            return Err(format!("--env gives `{name}` two values"));
        }
    }
    Ok(env)
}

fn node_selector(labels: &[Label]) -> Result<BTreeMap<String, String>, String> {
    let mut map = BTreeMap::new();
    for Label { name, value } in labels {
        if map.insert(name.clone(), value.clone()).is_some_and(|other| other != *value) {
            return Err(format!("--on gives the label `{name}` two values"));
        }
    }
    Ok(map)
}

/// Joins the different values of each name with commas, in their order.
fn joined_labels(labels: &[Label]) -> BTreeMap<String, String> {
    let mut lists: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for Label { name, value } in labels {
        let list = lists.entry(name).or_default();
        if !list.contains(&value.as_str()) {
            list.push(value);
        }
    }
    lists.into_iter().map(|(name, list)| (name.to_owned(), list.join(","))).collect()
}

fn spec_of(args: &DeployArgs) -> anyhow::Result<DeploymentSpec> {
    let usage = |message: String| fatal(Exit::Usage, message, "quorate agent deploy --help");
    let on = node_selector(&args.on).map_err(usage)?;
    let grant = |choice: &Choice<Grant>| match choice {
        Ok(grant) => Ok(grant.name().to_owned()),
        Err(name) => {
            let known = Grant::ALL.map(Grant::name).join(", ");
            Err(usage(format!("unknown grant `{name}`; the grants are: {known}")))
        }
    };
    let grants = args.grants.iter().map(grant).collect::<anyhow::Result<_>>()?;
    let count = Replicas::Count(args.replicas.unwrap_or(1));
    let replicas = if args.every_node { Replicas::EveryNode } else { count };
    let mut spec = DeploymentSpec::new(replicas);
    (spec.on, spec.slots, spec.weight, spec.fresh) =
        (on, args.concurrency.unwrap_or(1), args.weight.unwrap_or(1), args.fresh);
    spec.capabilities =
        (!args.capabilities.is_empty()).then(|| to_strings(&args.capabilities).into());
    spec.grants = (args.no_grants || !args.grants.is_empty()).then_some(grants);
    spec.set_http_rules(to_strings(&args.http));
    spec.tcp = tcp_strings(&args.tcp);
    spec.standby_for = args.standby_for.as_deref().map(str::to_owned);
    spec.swarms = args.swarms.iter().map(String::from).collect();
    spec.env = parse_env(&args.env).map_err(usage)?;
    spec.secrets = args.secrets.iter().map(|name| name.expose().to_owned()).collect();
    spec.labels = joined_labels(&args.labels);
    spec.passthrough = args.passthrough;

    check_variables(&spec.env, &spec.secrets).map_err(|error| usage(error.to_string()))?;
    check_agent_labels(&spec.labels).map_err(|error| usage(error.to_string()))?;
    Ok(spec)
}

fn summary(
    DeploymentView { name, state, reason, running, desired, .. }: &DeploymentView,
) -> String {
    let reason = reason.as_ref().map_or(String::new(), |reason| format!(": {reason}"));
    format!("deployment `{name}` is {state}, with {running} of {desired} replicas running{reason}")
}

fn plugin_text(view: &DeploymentView) -> String {
    match view.version {
        Some(version) => format!("{}@{version}", view.plugin),
        None => format!("{} ({})", view.plugin, view.digest.short()),
    }
}

/// Each setting's name, and its value if it has one.
fn settings(spec: &DeploymentSpec) -> [(&'static str, Option<String>); 21] {
    let list = |values: Vec<String>| (!values.is_empty()).then(|| comma_list(values));
    let pairs = |map: &BTreeMap<String, String>| {
        list(map.iter().map(|(name, value)| format!("{name}={value}")).collect())
    };
    let size = |bytes: u64| HumanBytes(bytes).to_string();
    let mounts = spec.mounts.iter().map(|(path, mount)| {
        format!("{}:{path}{}", mount.digest.short(), if mount.writable { ":rw" } else { "" })
    });
    let args: Vec<String> = spec.args.iter().map(quote).collect();

    [
        ("replicas", Some(spec.replicas.to_string())),
        ("concurrency", Some(spec.slots.to_string())),
        ("weight", Some(spec.weight.to_string())),
        ("grants", Some(spec.grants.as_ref().map_or("default".to_owned(), comma_list))),
        ("on", pairs(&spec.on)),
        ("labels", pairs(&spec.labels)),
        ("capabilities", list(spec.capabilities.clone().unwrap_or_default().into())),
        ("http", list(spec.http_rules())),
        ("tcp", list(spec.tcp.clone())),
        ("env", pairs(&spec.env)),
        ("args", (!args.is_empty()).then(|| args.join(" "))),
        ("mounts", list(mounts.collect())),
        ("tmp size", spec.tmp_bytes.map(size)),
        ("memory", spec.memory_bytes.map(size)),
        ("success statuses", list(spec.success_statuses.iter().map(u8::to_string).collect())),
        ("secrets", list(spec.secrets.iter().cloned().collect())),
        ("swarms", list(spec.swarms.iter().cloned().collect())),
        ("standby for", spec.standby_for.clone()),
        ("stream output", spec.stream_output.then(|| "true".to_owned())),
        ("fresh", spec.fresh.then(|| "true".to_owned())),
        ("passthrough", spec.passthrough.then(|| "true".to_owned())),
    ]
}

/// Says how a deploy has changed an existing deployment.
pub(super) fn print_changes(before: &DeploymentView, after: &DeploymentView) {
    let print = |setting: &str, old: &str, new: &str| {
        notice(&format!("note: deployment `{}` changes {setting}: {old} -> {new}", after.name));
    };
    let shown = |value: Option<String>| {
        value.filter(|it| !it.is_empty()).unwrap_or_else(|| "none".to_owned())
    };
    if before.digest != after.digest {
        print("plugin", &plugin_text(before), &plugin_text(after));
    } else if before.spec == after.spec {
        notice(&format!(
            "note: deployment `{}` already has this plugin and these settings",
            after.name
        ));
    }

    let pairs = settings(&before.spec).into_iter().zip(settings(&after.spec));
    for ((setting, old), (_setting, new)) in pairs {
        if old != new && setting != "env" {
            print(setting, &shown(old), &shown(new));
        }
    }
    if let Some(changes) = env_changes(&before.spec.env, &after.spec.env) {
        notice(&format!("note: deployment `{}` changes env: {changes}", after.name));
    }
}

/// Shows no value, because a variable may hold a password and a deploy's output is often logged.
fn env_changes(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Option<String> {
    let set = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    let set = set.map(|(name, _value)| format!("sets {name}"));
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    let removed = removed.map(|name| format!("removes {name}"));

    let changes: Vec<String> = set.chain(removed).collect();
    (!changes.is_empty()).then(|| changes.join(", "))
}

pub(super) fn rows(deployments: &[DeploymentView]) -> Table {
    let mut table = Table::new(&["NAME", "NAMESPACE", "PLUGIN", "RUNNING", "STATE", "REASON"]);
    for view in deployments {
        table.row([
            view.name.clone(),
            view.namespace.clone(),
            plugin_text(view),
            format!("{}/{}", view.running, view.desired),
            view.state.to_string(),
            or_dash(view.reason.as_ref()),
        ]);
    }
    table
}

fn fields(DeploymentDetail { view, kept_versions, .. }: &DeploymentDetail) -> Table {
    let mut table = Table::fields();
    table.field("name", &view.name);
    table.field("namespace", &view.namespace);
    table.field("plugin", plugin_text(view));
    for KeptVersion { digest, runs, .. } in kept_versions {
        table.field("kept version", format!("{}, unfinished runs: {runs}", digest.short()));
    }
    table.field("state", view.state);
    view.reason.iter().for_each(|reason| table.field("reason", reason));
    let [(name, replicas), rest @ ..] = settings(&view.spec);
    table.field(name, or_dash(replicas));
    table.field("running", format!("{}/{}", view.running, view.desired));
    for (name, value) in rest {
        value.iter().for_each(|value| table.field(name, value));
    }
    for replica in &view.replicas {
        let agent = replica.agent.map_or(String::new(), |agent| format!(" as {agent}"));
        let reason = replica.reason.as_ref().map_or(String::new(), |reason| format!(": {reason}"));
        table.field(&replica.name, format!("{} on {}{agent}{reason}", replica.state, replica.node));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_label_becomes_a_list() {
        let label = |value: &str| Label { name: "model".to_owned(), value: value.to_owned() };
        let joined = joined_labels(&["llama3:8b", "claude@2025", "llama3:8b"].map(label));
        assert_eq!(joined["model"], "llama3:8b,claude@2025");
    }
}
