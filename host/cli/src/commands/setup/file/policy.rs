//! `[[policy]]`, whose keys follow the flags of `quorate policy apply`.

use std::time::Duration;

use anyhow::bail;
use quorate_client::PolicyOptions;
use quorate_node::preflight::{check_plan, check_policy};
use quorate_types::policy_slot::{AppliedPolicy, PolicyKind, PolicyScope, PolicySlotName};
use quorate_types::rollout::{Limits, Plan, parse_share};
use serde::{Deserialize, Serialize};
use toml::Value;

use super::sources::{Sources, stem};
use super::values::{Millis, Parsed, unless, unless_empty};
use super::{Artifact, Place};
use crate::args::policy::RolloutArgs;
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
    /// The way in which a change is made. The cluster does not keep it.
    #[serde(default, skip_serializing)]
    rollout: Rollout,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rollout {
    shadow: Option<Millis>,
    canary: Vec<String>,
    step: Option<Millis>,
    soak: Option<Millis>,
    rollback_if: Option<Parsed<Limits>>,
}

impl Rollout {
    fn plan(self) -> anyhow::Result<Plan> {
        let duration = |Millis(millis)| Duration::from_millis(millis);
        let default = Plan::default();
        let flags = RolloutArgs {
            shadow: self.shadow.map(duration),
            canary: self.canary.iter().map(|it| parse_share(it)).collect::<Result<_, _>>()?,
            step: self.step.map(duration),
            soak: duration(self.soak.unwrap_or(Millis(default.soak_ms))),
            rollback_if: self.rollback_if.map_or(default.limits, |limits| limits.0),
        };

        let plan = flags.plan()?;
        check_plan(&plan)?;
        Ok(plan)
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

        let options = PolicyOptions {
            force: false,
            allow_slow: self.allow_slow.unwrap_or(false),
            plan: self.rollout.plan()?,
            config: config.clone(),
        };
        Ok((Definition::Policy(slot, AppliedPolicy::new(name, digest, config)), options))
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
            rollout: Rollout::default(),
        })
    }
}
