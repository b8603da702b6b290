//! The tables of slots, of their histories and of their rollouts.

use quorate_types::Digest;
use quorate_types::council::PolicyPin;
use quorate_types::http::VersionStatsView;
use quorate_types::plugin::Release;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{PolicyKind, is_scoped};
use quorate_types::rollout::{RolloutEvent, Step};
use quorate_types::view::PolicyView;

use super::scopes::work_text;
use super::stage_text;
use crate::commands::time_text;
use crate::output::{Table, quote};

const PRECEDENCE: &str =
    "of each kind, the first slot that matches serves the work, or else the cluster's policy does";

/// Stored plugin versions and the council's pins, used to label components in tables.
#[derive(Default)]
pub(crate) struct Versions {
    pub(super) releases: Vec<Release>,
    pub(super) pins: Vec<PolicyPin>,
}

impl Versions {
    /// The applied name, with `@VERSION` if the cluster stores that component.
    fn label(&self, name: &str, component: Digest) -> String {
        let release = self.releases.iter().rfind(|r| r.digest == component && r.name == name);
        release.map_or(name.to_owned(), |release| format!("{name}@{}", release.version))
    }

    pub(crate) fn pins(&self) -> impl Iterator<Item = (&str, String)> {
        self.pins.iter().filter_map(|mandate| {
            let (slot, component) = (mandate.slot.as_str(), mandate.component?);
            let release = self.releases.iter().rfind(|release| release.digest == component);
            let find_builtin = || {
                let mut builtin = quorate_node::builtin_policies();
                builtin.find(|(_, bytes)| Digest::of(bytes) == component)
            };
            let label = release.map(|release| format!("{}@{}", release.name, release.version));
            let label = label.or_else(|| find_builtin().map(|(name, _)| name.to_owned()));
            let label = label.unwrap_or_else(|| component.short());
            let config = &mandate.config;
            let config_arg = if config.is_empty() {
                String::new()
            } else {
                format!(" --config {}", quote(config))
            };
            let line = format!("slot {slot} is pinned to {label}{config_arg} by the council");
            Some((slot, line))
        })
    }
}

pub(super) const fn step_text(step: &Step) -> &'static str {
    match step.turn {
        RolloutEvent::OnTrial => "staged",
        RolloutEvent::Activated => "activated",
        RolloutEvent::Kept => "kept",
        RolloutEvent::RolledBack => "rolled back",
        RolloutEvent::Withdrawn => "withdrawn",
    }
}

pub(super) fn steps(history: &[Step], versions: &Versions) -> Table {
    let mut table = Table::new(&["INDEX", "EPOCH", "POLICY", "DIGEST", "STEP", "TIME", "NOTE"]);
    for step in history {
        table.row([
            step.index.to_string(),
            step.epoch.to_string(),
            versions.label(&step.name, step.digest),
            step.digest.short(),
            step_text(step).to_owned(),
            time_text(step.at),
            step.note.clone(),
        ]);
    }
    table
}

pub(super) fn stats_table(
    policy: &PolicyView,
    arms: &[VersionStatsView],
    versions: &Versions,
) -> Table {
    let mut table = Table::new(&[
        "EPOCH", "POLICY", "CHOICES", "DIFFERED", "TRAPS", "CALLS", "ERRORS", "P50 MS", "P99 MS",
    ]);
    let ms =
        |us: Option<u64>| us.map_or("-".to_owned(), |us| format!("{}.{:03}", us / 1000, us % 1000));
    for arm in arms {
        let step = policy.history.iter().rfind(|step| step.epoch == arm.epoch);
        // The version that a scoped slot starts with is inherited, so no step names it.
        let unnamed = if is_scoped(&policy.slot) && arm.epoch.0 == 0 { "inherited" } else { "-" };
        table.row([
            arm.epoch.to_string(),
            step.map_or(unnamed.to_owned(), |step| versions.label(&step.name, step.digest)),
            arm.choices.to_string(),
            arm.differed.to_string(),
            arm.traps.to_string(),
            arm.calls.to_string(),
            arm.errors.to_string(),
            ms(arm.p50_us),
            ms(arm.p99_us),
        ]);
    }
    table
}

const WITHDRAWN: &str = "withdrawn; its requests fail";

pub(super) fn listing(policies: &[PolicyView], versions: &Versions) -> Table {
    let mut table = rows(policies, versions);
    if policies.iter().any(|policy| is_scoped(&policy.slot)) {
        table.note(PRECEDENCE.to_owned());
    }
    table
}

pub(super) fn rows(policies: &[PolicyView], versions: &Versions) -> Table {
    let has_scopes = policies.iter().any(|policy| is_scoped(&policy.slot));
    let mut headers = vec!["SLOT", "POLICY", "NODES READY"];
    headers.extend(has_scopes.then_some("SERVES"));
    headers.push("ROLLOUT");

    let mut table = Table::new(&headers);
    for policy in policies {
        let ready = policy.nodes.values().filter(|state| *state == "ready").count();
        let nodes = match policy.nodes.len() {
            // The current leader has not polled the nodes.
            0 => "-".to_owned(),
            nodes => format!("{ready}/{nodes}"),
        };
        // A listing does not have the versions' rules.
        let rules = PolicyRules::default();
        let rollout =
            policy.rollout.as_ref().map(|rollout| stage_text(&policy.slot, rollout, rules));

        let mut cells =
            vec![policy.slot.clone(), versions.label(&policy.name, policy.digest), nodes];
        cells.extend(has_scopes.then(|| work_text(policy)));
        let is_withdrawn =
            |step: &Step| step.epoch == policy.epoch && step.turn == RolloutEvent::Withdrawn;
        let withdrawal = policy.history.iter().any(is_withdrawn).then(|| WITHDRAWN.to_owned());
        cells.push(rollout.or(withdrawal).unwrap_or_default());
        table.row(cells);
    }

    // A pin covers every scope of its slot.
    let is_pinned = |policy: &PolicyView, slot: &str| {
        PolicyKind::of_slot(&policy.slot).map_or(policy.slot.as_str(), |kind| kind.name()) == slot
    };
    let is_listed = |slot| policies.iter().any(|policy| is_pinned(policy, slot));
    for (_, line) in versions.pins().filter(|(slot, _)| is_listed(*slot)) {
        table.note(line);
    }
    table
}
