//! New versions of policies on their way into their slots. Every node routes by what the
//! log says of a slot; whoever leads the system group sees a rollout through: it asks all
//! nodes how the calls of both versions went, and has the log take the new one further, or
//! back. Nothing about it is known to the leader alone, so the next one goes on from there.

mod looks;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_dispatch::{Beside, CONTROL_PPM, PolicyRef, Versions, is_judged, verdict};
use quorate_ledger::{Advance, Course, Policy, Revert, Rollout, SLOT_BALANCER, SystemCommand};
use quorate_types::door::Steer;
use quorate_types::rollout::{Arm, Turn, WHOLE_PPM};
use quorate_types::{Digest, GroupId, NodeId, PolicyEpoch, Refusal, Reply, Request, Time};

use crate::asks::{Origin, Own, Target};
use crate::frame::{Done, Errand, Setback, reply};
use crate::io::Now;
use crate::kernel::{Kernel, POLICY_DEFAULT};
use crate::rollouts::looks::Looks;

/// How often the leader looks at a rollout: a version that traps is gone within a second.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// A member may be far away: beyond this it is asked again.
const LOOK_WITHIN: Duration = Duration::from_secs(1);
/// A component that was taken back so often by what was measured comes only by force.
const ROLLBACKS_MAX: usize = 3;

/// A component on trial that could not be had is fetched again after this span, and after twice as long
/// each time: one that is not fit costs a compilation each time.
const FETCH_AGAIN: Duration = Duration::from_secs(10);
const FETCH_AGAIN_MAX: Duration = Duration::from_secs(320);
/// Why nothing goes by stages yet.
pub(crate) const NOT_YET: &str = "policies come and go by stages only where every member knows them; update all nodes, then: \
     quorate cluster feature-level raise";

type Arms = BTreeMap<PolicyEpoch, Arm>;

/// Where this node is with its slots, and with the rollouts that it sees through.
#[derive(Debug, Default)]
pub(crate) struct Rollouts {
    /// What it routes by: the epoch in the slot, and the epoch and stage on its way there.
    followed: Option<(PolicyEpoch, Option<(PolicyEpoch, u32)>)>,
    /// When the version beside the one in the slot is fetched again, which is not here.
    missing: Option<Time>,
    /// How long it was waited for that.
    pause: Duration,
    /// When the leader looks again.
    again: Option<Time>,
    looks: Looks,
    /// What the last look found.
    found: Arms,
}

impl Rollouts {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.again.into_iter().chain(self.missing).min()
    }

    /// What is here has changed: the versions are put together anew.
    pub(crate) fn look_again(&mut self) {
        self.followed = None;
    }
}

fn reference(policy: &Policy) -> PolicyRef {
    // What is no component is the native answer that routes where nothing was put in.
    let native = policy.digest == Digest::default();
    PolicyRef {
        name: if native { POLICY_DEFAULT.to_owned() } else { policy.name.clone() },
        digest: policy.digest,
        epoch: policy.epoch,
        config: policy.config.to_vec(),
    }
}

impl Kernel {
    fn course(&self) -> Option<&Course> {
        self.view.system().course(SLOT_BALANCER)
    }

    fn rollout(&self) -> Option<&Rollout> {
        self.course()?.rollout.as_ref()
    }

    /// Whether the component itself would answer here.
    pub(crate) fn has_component(&self, digest: &Digest) -> bool {
        *digest == Digest::default() || self.source.ready(digest)
    }

    /// What the log wants this node to route by, if that is something else than it does.
    pub(crate) fn next_versions(&mut self) -> Option<Versions> {
        let active = self.view.policy(SLOT_BALANCER);
        let epoch = active.map_or(PolicyEpoch(0), |policy| policy.epoch);
        let stage = self.rollout().map(|rollout| (rollout.policy.epoch, rollout.stage));
        if self.rollouts.followed == Some((epoch, stage)) {
            return None;
        }
        let active = active.map_or_else(|| self.versions.active.clone(), reference);
        let versions = Versions { active, beside: self.course().and_then(beside) };
        self.rollouts.followed = Some((epoch, stage));
        Some(versions)
    }

    /// How the calls went that each version decided here, and which of them can run here.
    pub(crate) fn arms_here(&self) -> Arms {
        let new = self.rollout().map(|rollout| &rollout.policy);
        // Calls of the one say nothing of the other where that does not run.
        let compares = new.is_none_or(|new| self.has_component(&new.digest));
        let mut arms = if compares { self.calls.arms.all().clone() } else { Arms::new() };
        // While the new one soaks, the one before may still be compared with it.
        let before = self.course().filter(|course| {
            course.rollout.as_ref().is_some_and(|rollout| rollout.trial().is_none())
        });
        let before = before.and_then(|course| course.before.as_ref());
        for policy in self.view.policy(SLOT_BALANCER).into_iter().chain(new).chain(before) {
            if self.has_component(&policy.digest) {
                arms.entry(policy.epoch).or_default().nodes = 1;
            }
        }
        arms
    }

    /// The same over all nodes, as of the last look.
    pub(crate) fn arms_found(&self) -> Arms {
        if self.rollout().is_some() { self.rollouts.found.clone() } else { self.arms_here() }
    }

    /// Whether this component has come back too often.
    pub(crate) fn is_quarantined(&self, digest: &Digest) -> bool {
        let steps = self.course().into_iter().flat_map(|course| &course.steps);
        let back = steps.filter(|step| step.turn == Turn::RolledBack && step.digest == *digest);
        back.count() >= ROLLBACKS_MAX
    }

    /// Why a version on trial must not come, whose publisher is trusted no more since it was offered.
    fn fallen(&self, rollout: &Rollout) -> Option<String> {
        rollout.trial()?;
        let publisher = rollout.origin.as_ref()?.publisher;
        let trusted = self.view.system().trust().knows(publisher);
        (!trusted).then(|| format!("it is signed by {publisher}, who is trusted no more"))
    }

    /// Sends a version further or back, by command.
    pub(crate) fn steer(
        &mut self,
        now: Now,
        ask: u64,
        (slot, epoch): (String, PolicyEpoch),
        steer: Steer,
    ) {
        let course = self.view.system().course(&slot);
        let rollout = course.and_then(|course| course.rollout.as_ref());
        let (rollout, other) = match rollout {
            Some(rollout) if rollout.policy.epoch == epoch => (Some(rollout), None),
            Some(other) => (None, other.trial().map(|_stage| other.policy.name.as_str())),
            None => (None, None),
        };
        let on_trial = rollout.is_some_and(|rollout| rollout.trial().is_some());
        let trials = rollout.map_or(0, |rollout| rollout.plan.stages.len());
        let trials = u32::try_from(trials).unwrap_or(u32::MAX - 1);
        let in_slot = self.view.policy(&slot).is_some_and(|policy| policy.epoch == epoch);
        let advance =
            |stage| SystemCommand::AdvancePolicy(Advance { slot: slot.clone(), epoch, stage });
        let command = match steer {
            // Every step is taken by an entry that only members know who know rollouts.
            _any if !self.has_rollouts() => Err(NOT_YET.to_owned()),
            Steer::Promote if on_trial => match rollout.and_then(|rollout| self.fallen(rollout)) {
                Some(why) => Err(why),
                None => Ok(Some(advance(trials))),
            },
            Steer::Keep if rollout.is_some() && !on_trial => Ok(Some(advance(trials + 1))),
            Steer::RollBack if in_slot && other.is_some() => Err(format!(
                "`{}` is on trial in slot `{slot}`; take that back first: quorate policy rollback",
                other.unwrap_or_default()
            )),
            Steer::RollBack if on_trial || in_slot => {
                let (slot, reason) = (slot.clone(), "by command".to_owned());
                let revert = Revert { slot, epoch, reason, measured: false };
                Ok(Some(SystemCommand::RevertPolicy(revert)))
            }
            Steer::Promote | Steer::Keep if in_slot => Ok(None),
            Steer::RollBack if course.is_some_and(|course| went_back(course, epoch)) => Ok(None),
            Steer::Promote | Steer::Keep | Steer::RollBack => {
                Err(format!("epoch {epoch} is neither in slot `{slot}` nor on its way there"))
            }
        };
        match command {
            Ok(Some(command)) => self.propose_for(now, (ask, GroupId::SYSTEM), command),
            // It was said before.
            Ok(None) => self.finish(now, ask, reply(Reply::Done)),
            Err(why) => self.finish(now, ask, Err(Setback::Refused(Refusal::Conflict(why)))),
        }
    }

    /// The version beside the one in the slot could not be had here.
    pub(crate) fn beside_missing(&mut self, now: Now, why: &str) {
        let pause = (2 * self.rollouts.pause).clamp(FETCH_AGAIN, FETCH_AGAIN_MAX);
        tracing::warn!(why, ?pause, "a policy on trial is not here; trying again");
        (self.rollouts.missing, self.rollouts.pause) = (Some(now.mono + pause), pause);
    }

    /// Looks at the rollout, where this node leads and it is time.
    pub(crate) fn settle_rollouts(&mut self, now: Now) {
        if self.rollout().is_none() {
            self.rollouts.pause = Duration::ZERO;
        }
        if self.rollouts.missing.take_if(|again| *again <= now.mono).is_some() {
            self.rollouts.look_again();
            self.follow_policy(now);
        }
        if !self.leads(GroupId::SYSTEM) || self.rollout().is_none() {
            if self.rollouts.again.take().is_some() {
                (self.rollouts.looks, self.rollouts.found) = (Looks::default(), Arms::new());
            }
            return;
        }
        if self.rollouts.again.is_some_and(|again| again > now.mono) {
            return;
        }
        self.rollouts.again = Some(now.mono + LOOK_EVERY);
        // Whoever has not answered by now is far away, and is not waited for.
        self.end_look(now);
        for peer in self.rollouts.looks.begin(now.mono, &self.up) {
            let errand = Errand::Door(Box::new(Request::PolicyArms));
            let origin = Origin::Own(Own::Arms(peer));
            self.begin(now, origin, Target::Node(peer), errand, LOOK_WITHIN);
        }
        if self.rollouts.looks.is_whole() {
            self.end_look(now);
        }
    }

    /// A member has said how its calls went, or has not.
    pub(crate) fn arms_told(&mut self, now: Now, peer: NodeId, result: Result<Done, Setback>) {
        let arms = result.ok().and_then(|done| {
            let Done::Door(reply) = done else { return None };
            if let Reply::Arms(arms) = *reply { Some(arms) } else { None }
        });
        self.rollouts.looks.tell(now.mono, peer, arms);
        if self.rollouts.looks.is_whole() {
            self.end_look(now);
        }
    }

    fn end_look(&mut self, now: Now) {
        if !self.rollouts.looks.end() {
            return;
        }
        self.rollouts.found = self.rollouts.looks.sum(self.arms_here());
        let Some(command) = self.next_step(now) else { return };
        // Said again at the next look if it comes to nothing; said twice, it is done once.
        self.propose(now, GroupId::SYSTEM, command);
    }

    /// What the log is to be told of the rollout, if anything.
    fn next_step(&self, now: Now) -> Option<SystemCommand> {
        let Course { slot, before, rollout, .. } = self.course()?;
        let rollout = rollout.as_ref()?;
        let (slot, epoch) = (slot.clone(), rollout.policy.epoch);
        // On trial the one before is in the slot; afterwards it is beside it.
        let other = match rollout.trial() {
            Some(_stage) => self.view.policy(SLOT_BALANCER).map(|policy| policy.epoch),
            None => before.as_ref().map(|before| before.epoch),
        };
        let arm = |epoch| self.rollouts.found.get(&epoch).cloned().unwrap_or_default();
        let wall = self.stamped(now, GroupId::SYSTEM).wall;
        let elapsed = wall.since(rollout.since) >= Duration::from_millis(rollout.span_ms());
        let (limits, before, new) =
            (&rollout.plan.limits, arm(other.unwrap_or_default()), arm(epoch));
        // What only says what it would choose can be judged by nothing else than its traps.
        // Nor what soaks where the one before runs nowhere any more.
        let decides = rollout.trial().map_or(before.nodes > 0, |stage| stage.share_ppm > 0);
        // Whoever has chosen nobody by itself has not shown even that it does not trap.
        let over = elapsed && new.choices > 0 && (!decides || is_judged(limits, &before, &new));
        let fallen = self.fallen(rollout);
        let measured = fallen.is_none();
        let reason = fallen.or_else(|| verdict(limits, &before, &new, over));
        // It may fail at a member that is far away and has said nothing yet, or run there alone.
        let is_partial = self.rollouts.looks.is_partial(now.mono);
        // Forced upon nodes of which none can run it, it has nothing to show. One that has just begun may
        // be about to.
        let runs_nowhere = elapsed && new.nodes == 0 && !is_partial && !self.swaps.is_fetching();
        match reason.or_else(|| runs_nowhere.then(|| "no node can run it".to_owned())) {
            Some(reason) => {
                tracing::warn!(policy = rollout.policy.name, reason, "a policy is taken back");
                Some(SystemCommand::RevertPolicy(Revert { slot, epoch, reason, measured }))
            }
            None if over && new.nodes > 0 && !is_partial => {
                let stage = rollout.stage + 1;
                Some(SystemCommand::AdvancePolicy(Advance { slot, epoch, stage }))
            }
            None => None,
        }
    }
}

fn went_back(course: &Course, epoch: PolicyEpoch) -> bool {
    let back = |turn| matches!(turn, Turn::RolledBack | Turn::Withdrawn);
    course.steps.iter().any(|step| step.epoch == epoch && back(step.turn))
}

/// The version beside the one in the slot: a new one on trial, or the one before while the new one
/// soaks. Where they are compared, the one before has some calls all the while.
fn beside(course: &Course) -> Option<Beside> {
    let rollout = course.rollout.as_ref()?;
    let control_ppm = if rollout.plan.limits.compare() { CONTROL_PPM } else { 0 };
    // The last keys stay with the one before, as long as it has any.
    let new_up_to = WHOLE_PPM - control_ppm;
    match rollout.trial() {
        Some(stage) => {
            let share = 0..stage.share_ppm.min(new_up_to);
            Some(Beside { policy: reference(&rollout.policy), share })
        }
        None => {
            let before = course.before.as_ref()?;
            Some(Beside { policy: reference(before), share: new_up_to..WHOLE_PPM })
        }
    }
}
