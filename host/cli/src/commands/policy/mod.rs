//! `quorate policy`: applies policies, and follows and controls their rollouts.

mod decisions;
mod explain;
mod failures;
pub(crate) mod replay;
mod scopes;
mod tables;

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_client::{ClientError, PolicyOptions, PolicySource};
use quorate_types::plugin::Release;
use quorate_types::policy_rules::{PolicyRules, RollbackCriteria};
use quorate_types::policy_slot::{AppliedPolicy, OnError, PolicyKind, PolicySlotName, is_scoped};
use quorate_types::problem::ProblemKind;
use quorate_types::rollout::{RolloutEvent, RolloutView, Stage, Step, share_text};
use quorate_types::service::{Consistency, RolloutAction};
use quorate_types::view::PolicyView;
use quorate_types::{ErrorCode, PolicyEpoch, Time};

use self::scopes::{command, is_inherited, suggest_namespace};
use self::tables::{Versions, listing, rows, stats_table, step_text, steps};
use super::plugin::catalog;
use super::wait_hint::with_hint;
use super::{Session, consistency};
use crate::args::policy::{ApplyArgs, PolicyCommand};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{notice, quote};
use crate::plugin::project::{is_component, try_component_of};
use crate::plugin::{self, PluginRef};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const COMPILING: &str = "note: waiting for the nodes to compile the component (first use only)";
/// A stage that overruns its duration by this much is reported as waiting for calls.
const GRACE: Duration = Duration::from_secs(3);

impl Session<'_> {
    pub(super) async fn policy(&self, cmd: &PolicyCommand) -> anyhow::Result<()> {
        self.run_policy(cmd).await.map_err(suggest_namespace)
    }

    async fn run_policy(&self, cmd: &PolicyCommand) -> anyhow::Result<()> {
        match cmd {
            PolicyCommand::Ls { stale } => {
                let mut all = self.client.policies(consistency(*stale)).await?;
                if self.global.is_flag("namespace") {
                    all.policies.retain(|it| scopes::serves(&it.slot, self.global.namespace()));
                }
                all.policies.sort_by_cached_key(|policy| PolicySlotName::parse(&policy.slot));
                let versions = self.versions().await;
                self.output.list(&all, &all.policies, |policies| listing(policies, &versions))
            }
            PolicyCommand::Apply(args) => self.apply(args).await,
            PolicyCommand::History(args) => {
                let policy = self.slot(&args.name()?).await?;
                let versions = self.versions().await;
                self.output.list(&policy.history, &policy.history, |all| steps(all, &versions))
            }
            PolicyCommand::Diff(args) => {
                let policy = self.slot(&args.name()?).await?;
                let trial = self.client.canary_report(&policy.slot).await?;
                let versions = self.versions().await;
                self.output.list(&trial, &trial.arms, |arms| stats_table(&policy, arms, &versions))
            }
            PolicyCommand::Explain { last, slot, scope } => {
                self.explain(*last, slot.as_deref(), scope).await
            }
            PolicyCommand::Replay(args) => self.replay(args).await,
            PolicyCommand::Promote(args) => {
                let policy = self.slot(&args.name()?).await?;
                let Some(rollout) = &policy.rollout else {
                    return self.report_settled(&policy).await;
                };
                let is_soaking = rollout.epoch == policy.epoch;
                let action = if is_soaking { RolloutAction::Keep } else { RolloutAction::Promote };
                self.control_rollout(&policy.slot, rollout.epoch, action).await
            }
            PolicyCommand::Rollback(args) => self.roll_back(&args.name()?).await,
            PolicyCommand::Rm(args) => self.remove_slot(&args.name()?).await,
        }
    }

    /// Fetches plugin versions and pins for tables. On an error, the tables omit them.
    pub(super) async fn versions(&self) -> Versions {
        if self.output.is_json() {
            return Versions::default();
        }
        // A stale read is enough, because a release never changes.
        let registry = self.client.registry_with(Consistency::Stale).await;
        let Ok(registry) = registry else { return Versions::default() };
        let pins = registry.council.map(|followed| followed.mandates).unwrap_or_default();
        Versions { releases: registry.releases, pins }
    }

    /// Handles `promote` when no rollout is in progress: the last one finished or was rolled back.
    async fn report_settled(&self, policy: &PolicyView) -> anyhow::Result<()> {
        let newest = policy.history.last().map(|step| step.index);
        // A rollback and the reactivation of the previous version share one log index.
        let rollback = policy.history.iter().rfind(|step| {
            Some(step.index) == newest
                && matches!(step.turn, RolloutEvent::RolledBack | RolloutEvent::Withdrawn)
        });
        if let Some(rollback) = rollback {
            let message = format!("`{}` was rolled back: {}", rollback.name, rollback.note);
            return Err(fatal(Exit::Conflict, message, command("history", &policy.slot)));
        }
        notice(&format!("note: `{}` is already promoted; nothing changed", policy.name));
        self.print_policy(policy).await
    }

    pub(super) async fn roll_back(&self, slot: &str) -> anyhow::Result<()> {
        let policy = self.slot(slot).await?;
        if is_inherited(&policy) && policy.rollout.is_none() {
            let message = format!("slot `{slot}` has no policy of its own to roll back");
            return Err(fatal(Exit::Conflict, message, command("history", slot)));
        }

        let epoch = policy.rollout.map_or(policy.epoch, |rollout| rollout.epoch);
        self.control_rollout(slot, epoch, RolloutAction::RollBack).await
    }

    async fn control_rollout(
        &self,
        slot: &str,
        epoch: PolicyEpoch,
        action: RolloutAction,
    ) -> anyhow::Result<()> {
        self.client.control_rollout(slot, epoch, action).await?;
        let policy = self.slot(slot).await?;
        self.print_policy(&policy).await
    }

    async fn slot(&self, slot: &str) -> anyhow::Result<PolicyView> {
        if let Some(policy) = self.find_slot(slot).await? {
            return Ok(policy);
        }

        // The list omits the slots that this token may not use, so ask about this one directly.
        if let Err(error) = self.client.decisions(slot, 0).await
            && error.code() == Some(ErrorCode::PermissionDenied)
        {
            return Err(error.into());
        }
        let message = format!("no policy has been applied to slot `{slot}`");
        Err(fatal(Exit::NotFound, message, "quorate policy ls"))
    }

    pub(super) async fn find_slot(&self, slot: &str) -> anyhow::Result<Option<PolicyView>> {
        let policies = self.client.policies(Consistency::Linearizable).await?.policies;
        Ok(policies.into_iter().find(|policy| policy.slot == slot))
    }

    async fn apply(&self, args: &ApplyArgs) -> anyhow::Result<()> {
        let ApplyArgs { force, allow_slow, .. } = *args;
        let slot = args.slot.name()?;
        let plan = args.rollout.plan()?;
        let mut rules = args.rollout.rules()?;
        let source = self.source(args).await?;

        // A new version of the same policy keeps the settings that the command does not name.
        let newest = self.newest_version(&slot).await?;
        let mode_before = newest.as_ref().map(|it| it.rules.on_error).unwrap_or_default();
        let kept = newest.filter(|it| it.name == name_of(args, source.as_ref()));
        if args.rollout.rollback_if.is_none() {
            rules.refused_ppm = kept.as_ref().and_then(|it| it.rules.refused_ppm);
        }
        let config = args.config.as_deref().map(str::to_owned).or(kept.map(|it| it.config));
        let terms = PolicyOptions { force, allow_slow, plan, config: config.unwrap_or_default() };

        let builtin =
            if let Some(PolicySource::Builtin(name)) = &source { Some(name.clone()) } else { None };
        let before = self.find_slot(&slot).await?.map(|policy| policy.epoch);
        let progress = Progress::spinner("uploading and compiling the policy");
        let applied = async {
            if let Some(source) = source {
                return self.client.apply_policy_with(&slot, source, terms, rules).await;
            }
            let plugin = args.policy.as_deref().unwrap_or_default();
            self.client.apply_stored_policy(&slot, plugin, args.name.as_deref(), terms, rules).await
        };
        let policy = match with_hint(applied, async { notice(COMPILING) }).await {
            Ok(policy) => policy,
            // The usual advice after a conflict would lead to the cluster's slot.
            Err(ClientError::Refused(problem))
                if problem.kind == ProblemKind::Conflict && is_scoped(&slot) =>
            {
                return Err(fatal(Exit::Conflict, problem.detail, command("history", &slot)));
            }
            Err(error) => return Err(self.explain_unknown(builtin, &slot, error).await),
        };
        drop(progress);
        self.warn_of_unserved(&slot).await;

        let newest = self.newest_version(&slot).await?;
        let mode = newest.map(|it| it.rules.on_error).unwrap_or_default();
        if mode != mode_before {
            notice_new_mode(mode);
        }

        let staged = policy.rollout.as_ref().is_some_and(|rollout| rollout.epoch != policy.epoch);
        if before == Some(policy.epoch) && !staged {
            let (name, slot) = (&policy.name, &policy.slot);
            notice(&format!("note: `{name}` is already active in slot {slot}; nothing changed"));
        }
        if !args.wait {
            return self.print_policy(&policy).await;
        }
        warn_unready(&policy);
        let epoch = policy.rollout.as_ref().map_or(policy.epoch, |rollout| rollout.epoch);
        let rules = PolicyRules::new(mode, rules.refused_ppm);
        self.follow_rollout(&slot, epoch, rules).await
    }

    /// The version that a balancer's or a failure policy's slot has got last.
    async fn newest_version(&self, slot: &str) -> anyhow::Result<Option<AppliedPolicy>> {
        if PolicyKind::of_slot(slot).is_none() {
            return Ok(None);
        }
        let policies = self.client.slot_policies(slot, Consistency::Linearizable).await?;
        Ok(policies.candidate.or(policies.active))
    }

    /// Explains an unknown built-in name if the cluster stores a plugin with that name.
    async fn explain_unknown(
        &self,
        builtin: Option<String>,
        slot: &str,
        error: ClientError,
    ) -> anyhow::Error {
        let is_unknown = matches!(&error, ClientError::Refused(problem)
            if problem.kind == ProblemKind::NotFound);
        if let Some(name) = builtin.filter(|_name| is_unknown)
            && let Ok(registry) = self.client.registry().await
            && let Some(release) = registry.releases.iter().rfind(|release| release.name == name)
        {
            let message = format!("`{name}` is a stored plugin, so it needs a version");
            let next =
                command(&format!("apply {}", quote(format!("{name}@{}", release.version))), slot);
            return fatal(Exit::NotFound, message, next);
        }
        error.into()
    }

    pub(super) async fn print_policy(&self, policy: &PolicyView) -> anyhow::Result<()> {
        warn_unready(policy);
        let versions = self.versions().await;
        self.output.item(policy, |policy| rows(std::slice::from_ref(policy), &versions))
    }

    /// Returns `None` for a stored plugin that the node must look up, because this token may not.
    async fn source(&self, args: &ApplyArgs) -> anyhow::Result<Option<PolicySource>> {
        if let (Some(digest), Some(name)) = (args.digest, &args.name) {
            return Ok(Some(PolicySource::Blob(digest, name.to_string())));
        }

        let policy = args.policy.as_deref().unwrap_or_default();
        let is_denied = |error: &ClientError| error.code() == Some(ErrorCode::PermissionDenied);
        match self.source_of(policy, args.name.as_deref()).await {
            Err(error) if error.downcast_ref().is_some_and(is_denied) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Resolves `NAME@VERSION` to a stored plugin, and anything else as [`source`] does.
    pub(super) async fn source_of(
        &self,
        policy: &str,
        name: Option<&str>,
    ) -> anyhow::Result<PolicySource> {
        match self.stored_plugin(policy).await? {
            Some(release) => {
                Ok(PolicySource::Blob(release.digest, name.map_or(release.name, str::to_owned)))
            }
            None => source(policy, name),
        }
    }

    /// Looks up a stored plugin, if `name` has the form `NAME@VERSION` and is not a file.
    pub(super) async fn stored_plugin(&self, name: &str) -> anyhow::Result<Option<Release>> {
        match name.parse::<PluginRef>() {
            Ok(plugin) if !Path::new(name).exists() => {
                catalog::find(&self.client, &plugin).await.map(Some)
            }
            Ok(_) | Err(_) => Ok(None),
        }
    }

    async fn calls_missing(
        &self,
        (slot, before): (&str, PolicyEpoch),
        rollout: &RolloutView,
        rules: PolicyRules,
    ) -> anyhow::Result<String> {
        let arms = self.client.canary_report(slot).await?.arms;
        let calls = |epoch| arms.iter().find(|arm| arm.epoch == epoch).map_or(0, |arm| arm.calls);
        let criteria = RollbackCriteria::new(rollout.plan.limits, rules);
        Ok(missing_text(criteria.calls_missing(calls(before), calls(rollout.epoch))))
    }

    async fn follow_rollout(
        &self,
        slot: &str,
        epoch: PolicyEpoch,
        rules: PolicyRules,
    ) -> anyhow::Result<()> {
        let (mut printed, mut waiting_in) = (0, None);
        loop {
            let policy = self.slot(slot).await?;
            let own: Vec<&Step> =
                policy.history.iter().filter(|step| step.epoch == epoch).collect();
            for step in own.iter().skip(printed) {
                let line = |step: &Step| format!("{} {} {}", step.name, step_text(step), step.note);
                self.output.emit(*step, line)?;
            }
            printed = own.len();
            let is_final = own.iter().any(|step| step.turn == RolloutEvent::Kept);
            if let Some(step) = own.last()
                && matches!(step.turn, RolloutEvent::RolledBack | RolloutEvent::Withdrawn)
            {
                let message = format!("`{}` was rolled back: {}", step.name, step.note);
                return Err(fatal(Exit::CheckFailed, message, command("history", slot)));
            }
            let Some(rollout) = policy.rollout.filter(|rollout| rollout.epoch == epoch) else {
                if is_final || policy.epoch == epoch {
                    return Ok(());
                }
                let message = format!("superseded by `{}` while soaking", policy.name);
                return Err(fatal(Exit::Conflict, message, command("history", slot)));
            };
            if is_overdue(&rollout) && waiting_in.replace(rollout.stage) != Some(rollout.stage) {
                let missing = if is_compared(&rollout, rules) {
                    self.calls_missing((slot, policy.epoch), &rollout, rules).await?
                } else {
                    String::new()
                };
                let (status, promote) =
                    (stage_text(slot, &rollout, rules), command("promote", slot));
                notice(&format!("note: {status}{missing}; to skip: {promote}"));
                // The first failure may be days away. The nodes go on watching the policy.
                if is_idle(slot, &rollout) {
                    return Ok(());
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Formats the calls that each version still needs. Empty if neither needs any.
fn missing_text([before, new]: [u64; 2]) -> String {
    match (before, new) {
        (0, 0) => String::new(),
        (0, new) => format!(" ({new} more)"),
        (before, 0) => format!(" ({before} more on the previous version)"),
        (before, new) => format!(" ({new} more, and {before} on the previous version)"),
    }
}

/// The current shadow or canary stage, or `None` once the policy is active.
fn stage_of(rollout: &RolloutView) -> Option<&Stage> {
    rollout.plan.stages.get(usize::try_from(rollout.stage).ok()?)
}

/// Whether this stage compares the candidate's calls with the previous version's.
fn is_compared(rollout: &RolloutView, rules: PolicyRules) -> bool {
    let decides = stage_of(rollout).is_none_or(|stage| stage.share_ppm > 0);
    decides && RollbackCriteria::new(rollout.plan.limits, rules).compare()
}

/// Whether the stage should be over by now. With enough calls it ends within about a second.
fn is_overdue(rollout: &RolloutView) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let span_ms = stage_of(rollout).map_or(rollout.plan.soak_ms, |stage| stage.span_ms);
    now.saturating_sub(rollout.since.since(Time::ZERO)) > Duration::from_millis(span_ms) + GRACE
}

/// Whether an overdue rollout is an active failure policy that has had nothing to decide yet.
fn is_idle(slot: &str, rollout: &RolloutView) -> bool {
    PolicyKind::of_slot(slot) == Some(PolicyKind::Failure)
        && stage_of(rollout).is_none()
        && !is_compared(rollout, PolicyRules::default())
}

fn stage_text(slot: &str, rollout: &RolloutView, rules: PolicyRules) -> String {
    let status = match stage_of(rollout) {
        Some(stage) if stage.share_ppm == 0 => format!("{} in shadow", rollout.name),
        Some(stage) => format!("{} canary at {}", rollout.name, share_text(stage.share_ppm)),
        None => "active and monitored".to_owned(),
    };
    if !is_overdue(rollout) {
        status
    } else if is_idle(slot, rollout) {
        format!("{status} until its first failed attempt")
    } else if is_compared(rollout, rules) {
        format!("{status}, waiting for enough calls to compare")
    } else {
        format!("{status}, waiting for a first call")
    }
}

fn notice_new_mode(mode: OnError) {
    notice(if mode == OnError::Reject {
        "note: this version fails closed: an error fails its request, and once the version is \
         active, it is not rolled back automatically"
    } else {
        "note: unlike the previous version, this one falls back to a native balancer on an error"
    });
}

fn warn_unready(policy: &PolicyView) {
    for (node, state) in policy.nodes.iter().filter(|(_, state)| *state != "ready") {
        notice(&format!("note: {node} is not ready for the policy: {state}"));
    }
}

/// The name under which a policy is applied. Without a source, the node looks `NAME@VERSION` up.
fn name_of<'a>(args: &'a ApplyArgs, source: Option<&'a PolicySource>) -> &'a str {
    match source {
        Some(
            PolicySource::Builtin(name)
            | PolicySource::Component(_, name)
            | PolicySource::Blob(_, name),
        ) => name,
        None => {
            let release = args.policy.as_deref().unwrap_or_default();
            let plugin = release.rsplit_once('@').map_or(release, |(name, _version)| name);
            args.name.as_deref().unwrap_or(plugin)
        }
    }
}

/// Resolves an argument to a component file if it is or looks like a path, or else to a built-in.
fn source(policy: &str, name: Option<&str>) -> anyhow::Result<PolicySource> {
    let path = &try_component_of(policy.into())?;
    // A plugin directory may have the same name as a built-in policy, which then wins.
    let is_builtin = || quorate_node::builtin_policies().any(|(name, _bytes)| name == policy);
    let is_file = path.is_file() || path.as_path() != Path::new(policy);
    let is_path = policy.contains(std::path::MAIN_SEPARATOR) || is_component(Path::new(policy));
    if !is_path && (is_builtin() || !is_file) {
        if name.is_some() {
            let message = format!("--name needs a component file, but `{policy}` is not a file");
            return Err(fatal(Exit::Usage, message, "omit --name, or pass a component file"));
        }
        return Ok(PolicySource::Builtin(policy.to_owned()));
    }
    let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name = name.map(str::to_owned).or(stem).unwrap_or_else(|| policy.to_owned());
    Ok(PolicySource::Component(plugin::read_for_upload(path)?.into(), name))
}
