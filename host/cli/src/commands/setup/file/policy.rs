//! `[[policy]]`, whose keys follow the flags of `quorate policy apply`.

use std::time::Duration;

use anyhow::bail;
use quorate_client::PolicyOptions;
use quorate_node::preflight::{check_plan, check_policy};
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{AppliedPolicy, OnError, PolicyKind, PolicyScope, PolicySlotName};
use quorate_types::rollout::{Plan, parse_share, share_text};
use serde::{Deserialize, Serialize};
use toml::Value;

use super::sources::{Sources, stem};
use super::values::{Millis, Parsed, unless, unless_empty};
use super::{Artifact, Place};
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

    fn resolve(self, on_error: OnError) -> anyhow::Result<(Plan, PolicyRules)> {
        let duration = |Millis(millis)| Duration::from_millis(millis);
        let default = Plan::default();
        let flags = RolloutArgs {
            shadow: self.shadow.map(duration),
            canary: self.canary.iter().map(|it| parse_share(it)).collect::<Result<_, _>>()?,
            step: self.step.map(duration),
            soak: duration(self.soak.unwrap_or(Millis(default.soak_ms))),
            rollback_if: self.rollback_if.map(|limits| limits.0),
            on_error,
        };

        let plan = flags.plan()?;
        check_plan(&plan)?;
        Ok((plan, flags.criteria()?.rules))
    }
}

impl PolicyEntry {
    pub(super) fn resolve(
        self,
        sources: &mut Sources<'_>,
    ) -> anyhow::Result<(Definition, PolicyOptions)> {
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

        let (plan, rules) = self.rollout.resolve(self.on_error.unwrap_or_default())?;
        rules.check(&slot.to_string())?;

        let options = PolicyOptions {
            force: false,
            allow_slow: self.allow_slow.unwrap_or(false),
            plan,
            config: config.clone(),
        };
        let mut policy = AppliedPolicy::new(name, digest, config);
        policy.rules = rules;
        Ok((Definition::Policy(slot, policy), options))
    }

    pub(super) fn of(
        slot: PolicySlotName,
        policy: AppliedPolicy,
        is_slow: bool,
        place: Place<'_>,
    ) -> anyhow::Result<Self> {
        let PolicyScope { namespace, capability } = slot.scope;
        let plugin = place(Artifact::Component, &policy.name, policy.digest)?;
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
            on_error: unless_empty(policy.rules.on_error),
            rollout: Rollout::of(policy.rules)?,
        })
    }
}
