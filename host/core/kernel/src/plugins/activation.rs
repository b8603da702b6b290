//! Policies as the log activates them.
//!
//! A swap: every live member fetches, checks and compiles the component (*prepare*);
//! one entry of the system group activates it; each shard adopts the epoch with
//! another entry, and from that index on every assignment there carries it. A member that reports *not ready*
//! blocks with its reason unless forced; one that is down never blocks, and catches
//! up when it applies the entry.

use std::collections::{BTreeMap, BTreeSet};

use quorate_dispatch::Versions;
use quorate_ledger::{
    Activate, FEATURE_LEVEL_ROLLOUTS, Offer, SLOT_BALANCER, SystemCommand, check_plan,
};
use quorate_types::limits::PREPARE_WITHIN;
use quorate_types::plugin::{AGENT_SLOTS, PluginOrigin};
use quorate_types::rollout::Plan;
use quorate_types::view::PolicyView;
use quorate_types::{Digest, GroupId, NodeId, PolicyEpoch, Refusal, Reply, Request};

use crate::asks::{Origin, Own, Target};
use crate::catch_up::CatchUp;
use crate::frame::{Done, Errand, Setback, reply};
use crate::io::{
    Effect, Fit, LogSetback, Now, PREPARED_KEPT, Preparation, Rehearsal, Ticket, Unfit,
};
use crate::kernel::Kernel;
use crate::rollouts::NOT_YET;
use crate::status::READY;

/// Components of which it is kept what members said; of more only those in use.
const REPORTED_MAX: usize = 64;
/// The world that a balancer is of.
const WORLD_BALANCER: &str = "quorate:balancer/policy@0.1.0";
/// That of an agent.
const WORLD_AGENT: &str = "quorate:agent/agent@0.1.0";

/// What is to be put into a slot, and how.
#[derive(Debug)]
pub(crate) struct Wish {
    pub(crate) slot: String,
    pub(crate) name: String,
    pub(crate) digest: Digest,
    /// Although a live member is not ready.
    pub(crate) force: bool,
    /// Although it is slow.
    pub(crate) allow_slow: bool,
    pub(crate) plan: Plan,
    /// What it is opened with.
    pub(crate) config: String,
}

#[derive(Debug)]
struct Swap {
    wish: Wish,
    waiting: BTreeSet<NodeId>,
    activated: Option<PolicyEpoch>,
    /// Whose plugin it is, as this node has found.
    origin: Option<PluginOrigin>,
}

/// Why a preparation was begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A swap that this node leads.
    Swap(u64),
    /// A leader asked.
    Asked(u64),
    /// The log activated what is not here yet.
    CatchUp,
    /// It stands beside what is in the slot, and is not here yet.
    Beside,
    /// The log has it for an agent that this node hosts.
    Agent,
}

/// Swaps under way, and what members said of the components in use.
#[derive(Debug, Default)]
pub(crate) struct Swaps {
    swaps: BTreeMap<u64, Swap>,
    /// Why, and for which slot.
    preparing: BTreeMap<Ticket, (Cause, String)>,
    reports: BTreeMap<Digest, BTreeMap<NodeId, String>>,
    /// What is answered once it stands in the audit.
    pub(crate) denied: BTreeMap<u64, Refusal>,
    pub(crate) catch_up: CatchUp,
}

impl Swaps {
    /// Whether what the log has is being prepared here, in the slot or beside it.
    pub(crate) fn is_fetching(&self) -> bool {
        self.preparing
            .values()
            .any(|(cause, _slot)| matches!(cause, Cause::CatchUp | Cause::Beside))
    }

    /// Whether the component in use is being prepared here.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.preparing.values().any(|(cause, _slot)| *cause == Cause::CatchUp)
    }
}

impl Kernel {
    pub(crate) fn begin_swap(&mut self, now: Now, ask: u64, mut wish: Wish) {
        if wish.slot.starts_with(AGENT_SLOTS) {
            // Nobody watches how its work goes: what is there is there.
            wish.plan.soak_ms = 0;
        }
        if let Err(refusal) = self.may_come(&wish) {
            return self.finish(now, ask, Err(Setback::Refused(refusal)));
        }
        // Each has every member hold a component and compile it; and more than a member keeps could
        // push one out again that has just come into its slot.
        if self.swaps.swaps.len() >= PREPARED_KEPT {
            let what = "what comes into slots at the same time".to_owned();
            let busy = Refusal::Busy { what, retry_after_ms: 500 };
            return self.finish(now, ask, Err(Setback::Refused(busy)));
        }
        let (slot, digest, allow_slow) = (wish.slot.clone(), wish.digest, wish.allow_slow);
        let config = wish.config.clone();
        let mut waiting: BTreeSet<NodeId> =
            self.config.members.keys().copied().filter(|node| self.up.contains(node)).collect();
        let peers: Vec<NodeId> = waiting.iter().copied().collect();
        waiting.insert(self.config.node);
        let (own_slot, own_config) = (slot.clone(), config.clone());
        let request = Request::PreparePolicy { slot, digest, allow_slow, config };
        self.swaps.swaps.insert(ask, Swap { wish, waiting, activated: None, origin: None });
        let preparation = self.preparation(own_slot, digest, allow_slow, own_config);
        self.prepare(preparation, Cause::Swap(ask));
        for peer in peers {
            let errand = Errand::Door(Box::new(request.clone()));
            let origin = Origin::Own(Own::Prepare(ask));
            self.begin(now, origin, Target::Node(peer), errand, PREPARE_WITHIN);
        }
    }

    fn may_come(&self, wish: &Wish) -> Result<(), Refusal> {
        let Wish { slot, name, digest, force, allow_slow: _, plan, config } = wish;
        let is_agent = slot.starts_with(AGENT_SLOTS);
        if is_agent && !config.is_empty() {
            let why = "an agent has no configuration; give it what it needs as input, or as keys";
            return Err(Refusal::Invalid(why.to_owned()));
        }
        if slot != SLOT_BALANCER && !is_agent {
            let why = format!(
                "there is no slot `{slot}`; the slots are {SLOT_BALANCER}, and {AGENT_SLOTS}NAME for the \
                 agents of a plugin"
            );
            return Err(Refusal::Invalid(why));
        }
        if is_agent && !plan.stages.is_empty() {
            let why = "an agent's version comes at once, and work in hand ends with the one before; leave \
                       the stages out";
            return Err(Refusal::Invalid(why.to_owned()));
        }
        if !self.has_rollouts() && !plan.stages.is_empty() {
            return Err(Refusal::Conflict(NOT_YET.to_owned()));
        }
        check_plan(plan)?;
        if !plan.stages.is_sorted_by_key(|stage| stage.share_ppm) {
            let why = "a new version gets more calls from stage to stage, never fewer; say it like \
                       --canary 5%,25%";
            return Err(Refusal::Invalid(why.to_owned()));
        }
        if self.is_quarantined(digest) && !force {
            return Err(Refusal::Conflict(format!(
                "`{name}` was taken back too often by what was measured (`quorate policy history`); \
                 apply it with `--force` if you know better"
            )));
        }
        Ok(())
    }

    pub(crate) fn has_rollouts(&self) -> bool {
        self.view.system().feature_level() >= FEATURE_LEVEL_ROLLOUTS
    }

    pub(crate) fn prepare_for(&mut self, now: Now, ask: u64, preparation: Preparation) {
        if preparation.slot == SLOT_BALANCER || preparation.slot.starts_with(AGENT_SLOTS) {
            self.prepare(preparation, Cause::Asked(ask));
        } else {
            let why = format!("there is no slot `{}` here", preparation.slot);
            self.finish(now, ask, Err(Setback::Refused(Refusal::Invalid(why))));
        }
    }

    fn prepare(&mut self, preparation: Preparation, cause: Cause) {
        let ticket = self.ticket();
        self.swaps.preparing.insert(ticket, (cause, preparation.slot.clone()));
        self.effects.push_back(Effect::Prepare(ticket, preparation));
    }

    /// Prepares what the log has: whether it may be slow was decided then.
    pub(crate) fn prepare_agreed(&mut self, slot: String, digest: Digest, cause: Cause) {
        let (trust, in_use) = (self.trust(), self.in_use(&slot));
        let preparation =
            Preparation { slot, digest, allow_slow: true, trust, rehearsal: None, in_use };
        self.prepare(preparation, cause);
    }

    /// A component that somebody wants to put into a slot.
    pub(crate) fn preparation(
        &mut self,
        slot: String,
        digest: Digest,
        allow_slow: bool,
        config: String,
    ) -> Preparation {
        let (trust, in_use) = (self.trust(), self.in_use(&slot));
        let learnt = if slot == SLOT_BALANCER { self.calls.learnt_last() } else { None };
        let rehearsal = Some(Rehearsal { config: config.into(), learnt });
        Preparation { slot, digest, allow_slow, trust, rehearsal, in_use }
    }

    /// What a slot has or may go back to, and what this node still runs in its place.
    fn in_use(&self, slot: &str) -> BTreeSet<Digest> {
        let course = self.view.system().course(slot);
        let rollout = course.and_then(|course| course.rollout.as_ref());
        let before = course.and_then(|course| course.before.as_ref());
        let of_log = self.view.policy(slot).into_iter().chain(before);
        let of_log = of_log.chain(rollout.map(|rollout| &rollout.policy));
        let here = self.home.employed.versions_of(slot).chain([self.versions.active.digest]);
        of_log.map(|policy| policy.digest).chain(here).collect()
    }

    pub(crate) fn prepared(
        &mut self,
        now: Now,
        ticket: Ticket,
        digest: Digest,
        result: Result<Fit, Unfit>,
    ) {
        let Some((cause, slot)) = self.swaps.preparing.remove(&ticket) else { return };
        let (result, origin) = match result {
            Ok(Fit { origin, capabilities }) => {
                self.home.employed.has((slot, digest), capabilities);
                (Ok(()), origin)
            }
            Err(unfit) => (Err(unfit), None),
        };
        match cause {
            Cause::Agent => self.version_prepared(now, digest, result),
            Cause::Swap(ask) => {
                if let Some(swap) = self.swaps.swaps.get_mut(&ask) {
                    swap.origin = origin;
                }
                self.member_prepared(now, ask, self.config.node, result);
            }
            Cause::Asked(ask) => {
                let answer = match result {
                    Ok(()) => reply(Reply::Done),
                    Err(Unfit::Denied(why)) => Err(Setback::Refused(Refusal::Denied(why))),
                    Err(Unfit::Misconfigured(why)) => Err(Setback::Refused(Refusal::Conflict(why))),
                    Err(Unfit::Absent(why) | Unfit::NotReady(why)) => {
                        Err(Setback::Refused(Refusal::Invalid(why)))
                    }
                };
                self.finish(now, ask, answer);
            }
            Cause::CatchUp if digest == self.versions.active.digest => self.caught_up(now, result),
            Cause::CatchUp => {}
            Cause::Beside => match result {
                Ok(()) => {
                    self.rollouts.look_again();
                    self.follow_policy(now);
                }
                Err(unfit) => self.beside_missing(now, &unfit.to_string()),
            },
        }
    }

    pub(crate) fn peer_prepared(
        &mut self,
        now: Now,
        swap: u64,
        target: Target,
        result: Result<Done, Setback>,
    ) {
        let Target::Node(node) = target else { return };
        match result {
            Ok(Done::Door(reply)) if *reply == Reply::Done => {
                self.member_prepared(now, swap, node, Ok(()));
            }
            Ok(_) => {
                let why = "it answered something else".to_owned();
                self.member_prepared(now, swap, node, Err(Unfit::NotReady(why)));
            }
            Err(Setback::Refused(Refusal::Unavailable(_))) => {
                // It went down meanwhile, and what is down never blocks.
                self.member_reported(now, swap, node, "down".to_owned());
            }
            Err(Setback::Refused(Refusal::Denied(why))) => {
                self.member_prepared(now, swap, node, Err(Unfit::Denied(why)));
            }
            Err(Setback::Refused(Refusal::Conflict(why))) => {
                self.member_prepared(now, swap, node, Err(Unfit::Misconfigured(why)));
            }
            Err(Setback::Refused(refusal)) => {
                let unfit = Unfit::NotReady(refusal.to_string());
                self.member_prepared(now, swap, node, Err(unfit));
            }
            Err(Setback::NotLeader(_)) => {
                let unfit = Unfit::NotReady("it did not answer".to_owned());
                self.member_prepared(now, swap, node, Err(unfit));
            }
        }
    }

    fn member_prepared(&mut self, now: Now, ask: u64, node: NodeId, result: Result<(), Unfit>) {
        let Some(swap) = self.swaps.swaps.get(&ask) else { return };
        let report = match &result {
            Ok(()) => READY.to_owned(),
            Err(unfit) => unfit.to_string(),
        };
        // Trust is no matter of force.
        if let Err(Unfit::Denied(why)) = result {
            self.note_report(ask, node, report);
            if let Some(swap) = self.swaps.swaps.remove(&ask) {
                self.deny(now, ask, &swap.wish, format!("node {node}: {why}"));
            }
            return;
        }
        // No node could run it, and none would with force.
        if let Err(unfit @ Unfit::Misconfigured(_)) = &result {
            self.swaps.swaps.remove(&ask);
            let refusal = Refusal::Invalid(format!("{unfit}; correct `--config`"));
            return self.finish(now, ask, Err(Setback::Refused(refusal)));
        }
        // What the leader has not seen it cannot have judged, and no force makes up for that.
        let unseen = matches!(result, Err(Unfit::Absent(_))) && node == self.config.node;
        if let Err(why) = result
            && (!swap.wish.force || unseen)
        {
            self.note_report(ask, node, report);
            self.swaps.swaps.remove(&ask);
            let next = if unseen {
                "store it first"
            } else {
                "`quorate plugin check` says more, and with `--force` it comes all the same: where it fails \
                 a policy's native fallback answers, and an agent stays as it is"
            };
            let why = format!("node {node} is not ready for the component: {why}; {next}");
            self.finish(now, ask, Err(Setback::Refused(Refusal::Conflict(why))));
            return;
        }
        self.member_reported(now, ask, node, report);
    }

    fn note_report(&mut self, ask: u64, node: NodeId, report: String) {
        if self.swaps.reports.len() >= REPORTED_MAX {
            let used =
                self.view.policies().into_iter().flat_map(|policy| self.in_use(&policy.slot));
            let asked = self.swaps.swaps.values().map(|swap| swap.wish.digest);
            let kept: BTreeSet<Digest> = used.chain(asked).collect();
            self.swaps.reports.retain(|digest, _said| kept.contains(digest));
        }
        if let Some(swap) = self.swaps.swaps.get(&ask) {
            self.swaps.reports.entry(swap.wish.digest).or_default().insert(node, report);
        }
    }

    /// A member does not stand in the way. Once none does, the log is asked.
    fn member_reported(&mut self, now: Now, ask: u64, node: NodeId, report: String) {
        self.note_report(ask, node, report);
        let Some(swap) = self.swaps.swaps.get_mut(&ask) else { return };
        swap.waiting.remove(&node);
        if swap.waiting.is_empty() {
            let Wish { slot, name, digest, plan, config, .. } = &swap.wish;
            let activate = Activate {
                slot: slot.clone(),
                name: name.clone(),
                digest: *digest,
                world: if slot == SLOT_BALANCER { WORLD_BALANCER } else { WORLD_AGENT }.to_owned(),
                config: config.clone().into(),
            };
            let (plan, origin) = (plan.clone(), swap.origin.clone());
            let command = if self.has_rollouts() {
                let origin = origin.map(Box::new);
                SystemCommand::OfferPolicy(Offer { activate, plan, origin })
            } else {
                SystemCommand::ActivatePolicy(activate)
            };
            self.propose_for(now, (ask, GroupId::SYSTEM), command);
        }
    }

    /// What a swap of this leader asked for is on trial.
    pub(crate) fn swap_offered(&mut self, now: Now, ask: u64) {
        if let Some(swap) = self.swaps.swaps.remove(&ask) {
            self.finish_swap(now, ask, &swap.wish);
        }
    }

    fn finish_swap(&mut self, now: Now, ask: u64, Wish { slot, digest, .. }: &Wish) {
        let mut view = self.policy_views().into_iter().find(|view| view.slot == *slot);
        if let Some(view) = &mut view {
            // Also where another one is in the slot as yet.
            view.nodes = self.reports_of(digest);
        }
        let result = match view {
            Some(view) => reply(Reply::Applied(Box::new(view))),
            None => Err(Setback::Refused(Refusal::NotFound(format!("slot {slot}")))),
        };
        self.finish(now, ask, result);
    }

    /// The log activated what a swap of this leader asked for; adoption is still to come. The
    /// swap has ended when this node has applied it in every shard.
    pub(crate) fn swap_activated(&mut self, now: Now, ask: u64, epoch: PolicyEpoch) {
        if let Some(swap) = self.swaps.swaps.get_mut(&ask) {
            swap.activated = Some(epoch);
        }
        self.finish_adopted_swaps(now);
    }

    fn finish_adopted_swaps(&mut self, now: Now) {
        let adopted = |swap: &Swap| self.view.adopted_epoch(&swap.wish.slot);
        let done: Vec<u64> = self
            .swaps
            .swaps
            .iter()
            .filter(|(_ask, swap)| swap.activated.is_some_and(|epoch| epoch <= adopted(swap)))
            .map(|(ask, _swap)| *ask)
            .collect();
        for ask in done {
            if let Some(swap) = self.swaps.swaps.remove(&ask) {
                self.finish_swap(now, ask, &swap.wish);
            }
        }
    }

    /// Follows the policies that the system group has activated or put on trial. A shard gives no lease
    /// by what is in the slot until it has adopted it.
    pub(crate) fn follow_policy(&mut self, now: Now) {
        if let Some(versions) = self.next_versions() {
            self.use_versions(now, versions);
        }
        self.finish_adopted_swaps(now);
    }

    fn use_versions(&mut self, now: Now, mut versions: Versions) {
        let active = &versions.active;
        if active.epoch != self.versions.active.epoch {
            tracing::info!(policy = active.name, epoch = %active.epoch, "policy activated");
            self.swaps.catch_up.begin_anew();
            if !self.has_component(&active.digest) {
                self.prepare_agreed(SLOT_BALANCER.to_owned(), active.digest, Cause::CatchUp);
            }
        }
        // What would be its own stand-in says nothing.
        if let Some(beside) = versions.beside.take_if(|one| !self.has_component(&one.policy.digest))
        {
            self.prepare_agreed(SLOT_BALANCER.to_owned(), beside.policy.digest, Cause::Beside);
        }
        self.calls.follow(now.mono, &versions);
        self.task_pools.follow(now.mono, &versions);
        self.placements_stale();
        self.versions = versions;
    }

    /// Nobody waits for this swap any more.
    pub(crate) fn forget_swap(&mut self, ask: u64) {
        self.swaps.denied.remove(&ask);
        self.swaps.swaps.remove(&ask);
    }

    /// Another node leads: whoever waits for a swap asks there.
    pub(crate) fn hand_on_swaps(&mut self, now: Now) {
        for ask in std::mem::take(&mut self.swaps.swaps).into_keys() {
            self.log_setback(now, ask, LogSetback::NotLeader);
        }
    }

    pub(crate) fn policy_views(&self) -> Vec<PolicyView> {
        let mut views = self.view.policies();
        for view in &mut views {
            view.nodes = self.reports_of(&view.digest);
        }
        views
    }

    /// What members said of a component when it was to come.
    fn reports_of(&self, digest: &Digest) -> BTreeMap<NodeId, String> {
        let is_member =
            |node: &NodeId| *node == self.config.node || self.config.members.contains_key(node);
        let mut reports = self.swaps.reports.get(digest).cloned().unwrap_or_default();
        reports.retain(|node, _said| is_member(node));
        reports
    }
}
