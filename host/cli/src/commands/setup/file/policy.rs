//! `[[policy]]`, whose keys follow the flags of `quorate policy apply`.

use std::time::Duration;

use anyhow::bail;
use quorate_client::PolicyOptions;
use quorate_node::preflight::{check_plan, check_policy};
use quorate_node::{Class, default_on_error};
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{AppliedPolicy, OnError, PolicyKind, PolicyScope, PolicySlotName};
use quorate_types::rollout::{Plan, parse_share, share_text};
use serde::{Deserialize, Serialize};
use toml::Value;

use super::sources::{Sources, stem};
use super::values::{Millis, Parsed, unless, unless_empty};
use super::{Artifact, Desired, Entry, Place};
use crate::args::policy::{RollbackIf, RolloutArgs};
use crate::commands::setup::Definition;

#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Slot {
    #[default]
    Balancer,
    Failure,
}

#[derive(Deserialize, Serialize)]
pub(super) struct PolicyEntry {
    #[serde(default)]
    slot: Slot,
    namespace: Option<String>,
    capability: Option<String>,
    plugin: String,
    name: Option<String>,
    config: Option<Value>,
    allow_slow: Option<bool>,
    on_error: Option<OnError>,
    /// The way in which a change is made. Of this, the cluster keeps only the `refused` limit.
    #[serde(default, skip_serializing_if = "Rollout::is_not_kept")]
    rollout: Rollout,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Rollout {
    #[serde(skip_serializing)]
    shadow: Option<Millis>,
    #[serde(skip_serializing)]
    canary: Vec<String>,
    #[serde(skip_serializing)]
    step: Option<Millis>,
    #[serde(skip_serializing)]
    soak: Option<Millis>,
    rollback_if: Option<Parsed<RollbackIf>>,
}

impl Rollout {
    /// The part of a rollout that a version's rules hold.
    fn of(rules: PolicyRules) -> anyhow::Result<Self> {
        let limit = rules.refused_ppm.map(|ppm| format!("refused>{}", share_text(ppm)));
        let rollback_if = limit.map(|text| text.parse().map(Parsed)).transpose()?;
        Ok(Self { rollback_if, ..Self::default() })
    }

    const fn is_not_kept(&self) -> bool {
        self.rollback_if.is_none()
    }

    fn flags(self, on_error: Option<OnError>) -> anyhow::Result<RolloutArgs> {
        let duration = |Millis(millis)| Duration::from_millis(millis);
        let default = Plan::default();
        Ok(RolloutArgs {
            shadow: self.shadow.map(duration),
            canary: self.canary.iter().map(|it| parse_share(it)).collect::<Result<_, _>>()?,
            step: self.step.map(duration),
            soak: duration(self.soak.unwrap_or(Millis(default.soak_ms))),
            rollback_if: self.rollback_if.map(|limits| limits.0),
            on_error,
        })
    }
}

impl Desired {
    /// Gives each balancer that omits `on_error` the mode of its component, which `blobs` must have.
    pub(in crate::commands::setup) fn default_error_modes(&mut self) {
        for entry in self.entries.values_mut() {
            if let Definition::Policy(_slot, policy) = &mut entry.definition
                && let Some(limits) = entry.limits_if_closed
                && default_on_error(&self.blobs[&policy.digest]) == OnError::Reject
            {
                policy.rules.on_error = OnError::Reject;
                entry.options.plan.limits = limits;
            }
        }
    }
}

impl PolicyEntry {
    pub(super) fn resolve(self, sources: &mut Sources<'_>) -> anyhow::Result<Entry> {
        let kind = match self.slot {
            Slot::Balancer => PolicyKind::Balancer,
            Slot::Failure => PolicyKind::Failure,
        };
        let scope = PolicyScope { namespace: self.namespace, capability: self.capability };
        let slot = PolicySlotName { kind, scope };
        slot.check()?;

        let config = match self.config {
            None => String::new(),
            Some(Value::String(text)) => text,
            Some(Value::Table(table)) => serde_json::to_string(&table)?,
            Some(_other) => bail!("`config` must be a table, or a string with JSON"),
        };
        let (digest, default_name) = sources.component(&self.plugin)?;
        let name = self.name.unwrap_or(default_name);
        check_policy(&slot.to_string(), &name, kind.name(), config.as_bytes())?;

        let flags = self.rollout.flags(self.on_error)?;
        let plan = flags.plan()?;
        check_plan(&plan)?;
        let rules = flags.criteria(self.on_error.unwrap_or_default())?.rules;
        rules.check(&slot.to_string())?;

        let options = PolicyOptions {
            force: false,
            allow_slow: self.allow_slow.unwrap_or(false),
            plan,
            config: config.clone(),
        };
        let mut policy = AppliedPolicy::new(name, digest, config);
        policy.rules = rules;

        let omits_mode = kind == PolicyKind::Balancer && self.on_error.is_none();
        let limits_if_closed = omits_mode.then_some(flags.criteria(OnError::Reject)?.limits);
        Ok(Entry { options, limits_if_closed, ..Entry::new(Definition::Policy(slot, policy)) })
    }

    pub(super) fn of(
        slot: PolicySlotName,
        policy: AppliedPolicy,
        component: Option<&[u8]>,
        place: Place<'_>,
    ) -> anyhow::Result<Self> {
        let PolicyScope { namespace, capability } = slot.scope;
        let plugin = place(Artifact::Component, &policy.name, policy.digest)?;
        let is_slow =
            component.and_then(|it| Class::of_policy(it).ok()) == Some(Class::Interpreted);
        let modes = [Some(policy.rules.on_error), component.map(default_on_error)];
        let shows_mode = modes.contains(&Some(OnError::Reject));

        Ok(Self {
            slot: match slot.kind {
                PolicyKind::Balancer => Slot::Balancer,
                PolicyKind::Failure => Slot::Failure,
            },
            namespace,
            capability,
            name: unless(policy.name, stem(&plugin)),
            plugin,
            config: unless_empty(policy.config).map(Value::String),
            allow_slow: unless_empty(is_slow),
            on_error: shows_mode.then_some(policy.rules.on_error),
            rollout: Rollout::of(policy.rules)?,
        })
    }
}
