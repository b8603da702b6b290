//! Arguments of `quorate policy`, and the rollout plan that they describe.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use quorate_types::Digest;
use quorate_types::policy_rules::{PolicyRules, RequestedRules, RollbackCriteria};
use quorate_types::policy_slot::{OnError, PolicyScope, PolicySlotName};
use quorate_types::rollout::{ParsePlanError, Plan, Stage, WHOLE_PPM, parse_share};

use super::strings::{Name, PathOrName, Text};
use super::value::{self, OpenSet, SECOND, millis};
use crate::exit::{Exit, fatal};

pub(crate) const SLOT_BALANCER: &str = "balancer";
pub(crate) const SLOT_FAILURE: &str = "failure";

/// A policy slot.
#[derive(Clone, Debug)]
pub(crate) enum Slot {
    Balancer,
    Failure,
    /// An agent's slot, or an unknown name, which the node refuses.
    Other(String),
}

impl Slot {
    pub(super) fn parser() -> OpenSet<Self> {
        let members = vec![(SLOT_BALANCER, Self::Balancer), (SLOT_FAILURE, Self::Failure)];
        OpenSet { members, other: Self::Other }
    }
}

impl Deref for Slot {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Balancer => SLOT_BALANCER,
            Self::Failure => SLOT_FAILURE,
            Self::Other(name) => name,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// List the policy slots in order of precedence, with their active policy and any rollout.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate policy ls -o json")]
    Ls {
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Apply a policy, at once or in stages. A policy that performs worse is rolled back.
    #[command(after_help = "\
Examples:
  quorate policy apply load-aware --slot balancer
  quorate policy apply adaptive-retry --slot failure
  quorate policy apply prefix-cache --capability llm
  quorate policy apply fixed-retry --slot failure --for-namespace shop
  quorate policy apply peak-ewma --config '{\"choices\": 3}'
  quorate policy apply ./mine.wasm --shadow 60s --canary 5%,25%,100% --rollback-if 'error>0.5%,p99>+20%' --wait")]
    Apply(ApplyArgs),
    /// Show a slot's rollout history.
    #[command(after_help = "Example:\n  quorate policy history")]
    History(SlotArgs),
    /// Compare call statistics of the active policy with the candidate or the previous version.
    #[command(after_help = "Example:\n  quorate policy diff")]
    Diff(SlotArgs),
    /// Show each node's latest decisions: which agent was chosen, and what followed a failure.
    #[command(after_help = "\
Examples:
  quorate policy explain
  quorate policy explain --slot failure
  quorate policy explain --capability llm
  quorate policy explain --last 100 -o jsonl")]
    Explain {
        /// Number of decisions to show per node.
        #[arg(short, long, default_value_t = 3)]
        last: u32,
        /// Show only the decisions of this slot.
        #[arg(short, long, value_parser = Slot::parser())]
        slot: Option<Slot>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Replay recent routing decisions against another policy and compare the choices.
    #[command(after_help = "\
Examples:
  quorate policy replay ./mine.wasm
  quorate policy replay least-used --since 2m
  quorate policy replay bounded-hash --capability llm")]
    Replay(ReplayArgs),
    /// Activate the candidate now, skipping its remaining stages, or stop monitoring a new policy.
    #[command(after_help = "Example:\n  quorate policy promote")]
    Promote(SlotArgs),
    /// Withdraw the candidate, or roll back the active policy.
    ///
    /// A rollback restores the last version that finished its soak period. Versions that were
    /// replaced while still soaking are skipped.
    #[command(after_help = "Example:\n  quorate policy rollback")]
    Rollback(SlotArgs),
    /// Remove a scoped slot with its history. The next wider slot then serves its work.
    #[command(visible_alias = "delete")]
    #[command(after_help = "\
Examples:
  quorate policy rm --capability llm
  quorate policy rm --slot failure --for-namespace shop")]
    Rm(SlotArgs),
}

impl PolicyCommand {
    /// Gives the slot the namespace of the global flag.
    pub(super) fn narrow_to(&mut self, namespace: &Name) -> Result<(), String> {
        let scope = match self {
            Self::Ls { .. } => return Ok(()),
            Self::Explain { scope, .. } | Self::Replay(ReplayArgs { scope, .. }) => scope,
            Self::Apply(ApplyArgs { slot, .. })
            | Self::History(slot)
            | Self::Diff(slot)
            | Self::Promote(slot)
            | Self::Rollback(slot)
            | Self::Rm(slot) => &mut slot.scope,
        };

        let named = scope.for_namespace.get_or_insert_with(|| namespace.clone());
        if **named == **namespace {
            return Ok(());
        }
        Err("--namespace and --for-namespace differ; remove one of them".to_owned())
    }
}

#[derive(Debug, Args)]
pub(crate) struct SlotArgs {
    /// Policy slot.
    #[arg(short, long, default_value = "balancer", value_parser = Slot::parser())]
    slot: Slot,
    #[command(flatten)]
    scope: ScopeArgs,
}

impl SlotArgs {
    /// The slot's full name, with its scope.
    pub(crate) fn name(&self) -> anyhow::Result<String> {
        self.scope.narrow(&self.slot)
    }

    pub(super) fn has_namespace(&self) -> bool {
        let written = PolicySlotName::parse(&self.slot);
        self.scope.for_namespace.is_some() || written.is_some_and(|it| it.scope.namespace.is_some())
    }
}

/// The work that a slot serves.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    /// Use the slot for work that requires this capability.
    #[arg(short, long, value_name = "NAME")]
    capability: Option<Name>,
    /// Use the slot for work in this namespace. The same as --namespace.
    #[arg(long, value_name = "NAME")]
    for_namespace: Option<Name>,
}

impl ScopeArgs {
    pub(crate) fn scope(&self) -> PolicyScope {
        PolicyScope {
            namespace: self.for_namespace.as_ref().map(String::from),
            capability: self.capability.as_ref().map(String::from),
        }
    }

    /// Adds the scope to a slot's name.
    pub(crate) fn narrow(&self, slot: &str) -> anyhow::Result<String> {
        let scope = self.scope();
        if scope == PolicyScope::default() {
            return Ok(slot.to_owned());
        }

        let unscoped = PolicySlotName::parse(slot).filter(|it| it.scope == PolicyScope::default());
        let Some(PolicySlotName { kind, .. }) = unscoped else {
            let message = format!("slot `{slot}` takes neither a capability nor a namespace");
            return Err(fatal(Exit::Usage, message, "pass --slot balancer or --slot failure"));
        };

        let name = PolicySlotName { kind, scope };
        name.check().map_err(|error| fatal(Exit::Usage, error.to_string(), ""))?;
        Ok(name.to_string())
    }
}

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Component file, built-in policy, or plugin stored in the cluster.
    #[arg(value_name = "FILE|NAME|NAME@VERSION", value_parser = value::path_or_name, required_unless_present = "candidate")]
    pub(crate) policy: Option<PathOrName>,
    /// The policy to replay, as a flag instead of an argument.
    #[arg(long, value_name = "FILE|NAME", value_parser = value::path_or_name, conflicts_with = "policy")]
    pub(crate) candidate: Option<PathOrName>,
    /// Configuration of that policy.
    #[arg(long, value_name = "JSON")]
    pub(crate) config: Option<Text>,
    /// How far back to replay. Nodes keep ten minutes of decisions.
    #[arg(long, value_parser = value::duration(SECOND, ..), default_value = "10m", value_name = "DURATION")]
    pub(crate) since: Duration,
    #[command(flatten)]
    pub(crate) scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Component file, built-in policy, or plugin stored in the cluster.
    #[arg(value_name = "FILE|NAME|NAME@VERSION", value_parser = value::path_or_name, required_unless_present = "digest")]
    pub(crate) policy: Option<PathOrName>,
    /// Digest of a component that is already stored as a blob.
    #[arg(long, conflicts_with = "policy", requires = "name")]
    pub(crate) digest: Option<Digest>,
    #[command(flatten)]
    pub(crate) slot: SlotArgs,
    /// Policy name. Defaults to the file name without its extension.
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// Policy configuration. The policy's documentation lists its settings. A new version of the
    /// slot's policy keeps its configuration, unless you pass another or an empty one.
    #[arg(long, value_name = "JSON")]
    pub(crate) config: Option<Text>,
    /// Apply even if a live member is not ready (it then holds requests or falls back, and reports
    /// that), or if the component has been rolled back too often.
    #[arg(long)]
    pub(crate) force: bool,
    /// Allow a component that embeds an interpreter, such as Python. Each decision then takes
    /// hundreds of times longer and blocks the node, which may lose leadership.
    #[arg(long)]
    pub(crate) allow_slow: bool,
    #[command(flatten)]
    pub(crate) rollout: RolloutArgs,
    /// Wait until the soak period ends. Exits 7 if the policy is rolled back.
    #[arg(long)]
    pub(crate) wait: bool,
}

/// The stages and limits of a rollout.
#[derive(Debug, Args)]
pub(crate) struct RolloutArgs {
    /// Run in shadow mode for this long first: choices are recorded but not used.
    #[arg(long, value_parser = value::duration(SECOND, ..), value_name = "DURATION")]
    pub(crate) shadow: Option<Duration>,
    /// Canary stages: the share of calls that the new policy decides on in each.
    #[arg(long, value_delimiter = ',', value_parser = parse_share, value_name = "5%,25%,…")]
    pub(crate) canary: Vec<u32>,
    /// Duration of each canary stage. Defaults to 60s.
    #[arg(long, value_parser = value::duration(SECOND, ..), value_name = "DURATION")]
    pub(crate) step: Option<Duration>,
    /// Monitor the activated policy for this long, and until it has made at least one choice.
    #[arg(long, value_parser = value::duration(SECOND, ..), default_value = "60s", value_name = "DURATION")]
    pub(crate) soak: Duration,
    /// Rollback thresholds, such as error>0.5%,p99>+20%,refused>5%,traps>2, or `none`. Unless you
    /// name another count, traps>2 applies to a policy that falls back. A balancer that rejects is
    /// rolled back automatically only to another that rejects.
    #[arg(long, value_name = "LIMITS")]
    pub(crate) rollback_if: Option<RollbackIf>,
    /// Handling of a request on which a balancer fails: the native fallback picks, or the
    /// request is rejected. Defaults to `reject`, unless the balancer only weighs load. A new
    /// version keeps `reject`, and the same component also keeps `fallback`.
    #[arg(long, value_parser = on_error(), value_name = "MODE")]
    pub(crate) on_error: Option<OnError>,
}

fn on_error() -> impl TypedValueParser<Value = OnError> {
    value::one_of(vec![("fallback", OnError::Fallback), ("reject", OnError::Reject)])
}

/// A valid list of rollback thresholds. Its defaults depend on the error mode, so it stays text.
#[derive(Clone, Debug)]
pub(crate) struct RollbackIf(String);

impl fmt::Display for RollbackIf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for RollbackIf {
    type Err = ParsePlanError;

    fn from_str(text: &str) -> Result<Self, ParsePlanError> {
        text.parse::<RollbackCriteria>()?;
        Ok(Self(text.to_owned()))
    }
}

impl RolloutArgs {
    /// The thresholds and the rules that the flags describe for a version with this error mode.
    pub(crate) fn criteria(&self, on_error: OnError) -> anyhow::Result<RollbackCriteria> {
        if let Some(RollbackIf(text)) = &self.rollback_if {
            return Ok(RollbackCriteria::parse(text, on_error)?);
        }
        let rules = PolicyRules::new(on_error, None);
        Ok(RollbackCriteria::new(rules.default_limits(), rules))
    }

    /// The rules that the flags name. The node decides the others.
    pub(crate) fn rules(&self) -> anyhow::Result<RequestedRules> {
        // This mode has no default limits, so any limit here was named.
        let RollbackCriteria { limits, rules, .. } = self.criteria(OnError::Reject)?;
        let mut requested = RequestedRules::new(self.on_error, rules.refused_ppm);
        requested.names_trap_limit = limits.traps.is_some();
        Ok(requested)
    }

    /// Builds the plan. Fails if a canary share is lower than the one before it.
    pub(crate) fn plan(&self) -> anyhow::Result<Plan> {
        if !self.canary.is_sorted() {
            let message = "canary shares must not decrease from one stage to the next";
            let next = "list them in ascending order: --canary 5%,25%,100%";
            return Err(fatal(Exit::Usage, message, next));
        }
        if self.step.is_some() && self.canary.is_empty() {
            return Err(fatal(Exit::Usage, "--step needs --canary", "add --canary 5%,25%,100%"));
        }
        let step = self.step.unwrap_or(value::MINUTE);
        let shadow = self.shadow.map(millis).filter(|span_ms| *span_ms > 0);
        let shadow = shadow.map(|span_ms| Stage { share_ppm: 0, span_ms });
        // A 100% stage has no baseline to compare with, so it is the same as activation.
        let shares = self.canary.iter().filter(|share| **share < WHOLE_PPM);
        let canary = shares.map(|share_ppm| Stage { share_ppm: *share_ppm, span_ms: millis(step) });
        let stages = shadow.into_iter().chain(canary).collect();
        let limits = self.criteria(self.on_error.unwrap_or_default())?.limits;
        Ok(Plan { stages, soak_ms: millis(self.soak), limits })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_types::rollout::share_text;

    use super::*;
    use crate::args::{Cli, Command};

    fn plan(flags: &str) -> Plan {
        let line = format!("quorate policy apply mine {flags}");
        let cli = Cli::try_parse_from(line.split(' ').filter(|word| !word.is_empty()));
        let Command::Policy(PolicyCommand::Apply(args)) = cli.expect("flags").command else {
            panic!("expected `policy apply`")
        };
        args.rollout.plan().expect("ascending shares")
    }

    #[test]
    fn flags_build_rollout_plan() {
        assert_eq!(plan(""), Plan::default(), "the default matches the HTTP API's");
        let rollout = plan(
            "--shadow 60s --canary 5%,25%,100% --step 2m --soak 1h --rollback-if p99>+20%,traps>0",
        );
        let stages = rollout.stages.iter();
        let stages: Vec<_> = stages
            .map(|stage| format!("{} {}", share_text(stage.share_ppm), stage.span_ms))
            .collect();
        assert_eq!(stages, ["0% 60000", "5% 120000", "25% 120000"]);
        assert_eq!(
            (rollout.soak_ms, rollout.limits.to_string()),
            (3_600_000, "p99>+20%,traps>0".to_owned())
        );
        assert_eq!(plan("--shadow 0 --canary 100% --soak 0").stages, []);
    }

    #[test]
    fn rejecting_policy_rolls_back_on_traps_only_if_asked() {
        assert_eq!(plan("--on-error fallback --rollback-if refused>5%"), Plan::default());
        assert_eq!(plan("--on-error reject").limits.traps, None);
        assert_eq!(plan("--on-error reject --rollback-if error>1%").limits.traps, None);
        assert_eq!(plan("--on-error reject --rollback-if traps>2").limits.traps, Some(2));
    }

    #[test]
    fn flags_scope_a_slot() {
        let slot = |flags: &str| {
            let cli =
                Cli::read(format!("quorate policy history {flags}").split(' ').map(Into::into));
            let Command::Policy(PolicyCommand::History(args)) = cli.ok()?.command else {
                panic!("expected `policy history`")
            };
            args.name().ok()
        };

        for (flags, name) in [
            ("-n shop", Some("balancer/namespace=shop")),
            ("-n shop --for-namespace other", None),
            ("--capability llm", Some("balancer/capability=llm")),
            ("-s failure -c a --for-namespace b", Some("failure/namespace=b/capability=a")),
            ("--slot balancer/capability=llm", Some("balancer/capability=llm")),
            ("--slot balancer/capability=llm --for-namespace b", None),
            ("--slot agent/x --capability llm", None),
            ("--capability=", None),
        ] {
            assert_eq!(slot(flags).as_deref(), name, "{flags}");
        }
    }

    #[test]
    fn durations_take_any_ordinary_spelling() {
        for (text, ms) in [("500ms", 500), ("60", 60_000), ("1m30s", 90_000), ("1.5s", 1_500)] {
            assert_eq!(plan(&format!("--soak {text}")).soak_ms, ms, "{text}");
        }
        for flag in ["--soak=s", "--soak=-1s", "--soak=99999999999999999999h"] {
            assert!(
                Cli::try_parse_from(["quorate", "policy", "apply", "x", flag]).is_err(),
                "{flag}"
            );
        }
    }
}
