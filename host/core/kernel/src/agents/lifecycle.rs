//! Hosted agents over time: by which version of its component each works, when it may begin a
//! life, and how it comes back after it has crashed.
//!
//! An agent's slot is named after its plugin: `agent:NAME`. What the log puts there is compiled first,
//! and work that begins from then on begins with it; what is in hand ends with the version that began it.
//! An agent whose version is not here yet begins no life. One whose new version can do more says
//! so, and lives on; of one whose new version can do less, what was given to it before that was known is
//! done by the one before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_ledger::{FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_COMPARED};
use quorate_types::plugin::{Seal, agent_slot};
use quorate_types::{CapabilitySet, Digest, GroupId, Payload, Request, Time};

use crate::asks::{Origin, Own, Target};
use crate::frame::{Done, Errand, Setback};
use crate::home::{OWN_AGAIN, OWN_WITHIN, last_word};
use crate::io::{KernelConfig, Now, PREPARED_KEPT, Unfit, WorkFault};
use crate::kernel::Kernel;
use crate::supervision::{Occasion, Restart, Supervision};
use crate::swap::Cause;

/// A component that cannot be had is fetched again after this span, and twice as long each time.
const FETCH_AGAIN: Duration = Duration::from_secs(1);
const FETCH_AGAIN_MAX: Duration = Duration::from_secs(64);
/// Fewer than whoever prepares them keeps: one that is not among these is prepared again, at once.
const HERE_MAX: usize = PREPARED_KEPT / 2;
/// Whether its publisher is trusted by now is looked at this often.
const TRUST_AGAIN: Duration = Duration::from_secs(2);

/// What is known of the agents by their places in the configuration.
#[derive(Debug, Default)]
pub(crate) struct Employed {
    /// Their slots, in order.
    slots: Vec<String>,
    /// What new work begins with; all zeros is what the node file names.
    versions: BTreeMap<usize, Digest>,
    /// What those can do that have a version from the log.
    capabilities: BTreeMap<usize, CapabilitySet>,
    /// Versions before that could do more, and what that was; the newest last.
    former: BTreeMap<usize, Vec<(Digest, CapabilitySet)>>,
    /// Components that the agents of a slot can work by here, and what they can do; the newest last.
    here: VecDeque<((String, Digest), CapabilitySet)>,
    /// Those that are fetched: when again, and the pause before that.
    fetched: BTreeMap<Digest, (Time, Duration)>,
    pub(crate) supervision: Supervision,
    /// Who crashed too often, and until when they stay away.
    away: BTreeMap<usize, Time>,
    /// Whom nobody that the cluster trusts vouches for: what was said of it, and whether for the audit.
    denied: BTreeMap<usize, (String, bool)>,
    /// Who begins a life when the version that the log has is here.
    waiting: BTreeSet<usize>,
    /// What the log has not taken yet: ends of lives, and what agents can do.
    untold: Vec<(Time, Errand)>,
}

impl Employed {
    pub(crate) fn new(config: &KernelConfig) -> Self {
        let supervision = Supervision::new(config.agents.len(), &config.supervisors);
        let slots = config.agents.iter().map(|agent| agent_slot(&agent.plugin)).collect();
        Self { slots, supervision, ..Self::default() }
    }

    /// What work that begins now begins with.
    pub(crate) fn version(&self, at: usize) -> Digest {
        self.versions.get(&at).copied().unwrap_or_default()
    }

    /// What the agents of a slot begin with, and may have to go back to.
    pub(crate) fn versions_of(&self, slot: &str) -> impl Iterator<Item = Digest> {
        let places = self.slots.iter().enumerate().filter(move |(_at, other)| *other == slot);
        places.flat_map(|(at, _slot)| {
            let former = self.former.get(&at).into_iter().flatten();
            former.map(|(digest, _can)| *digest).chain([self.version(at)])
        })
    }

    /// A component was compiled here, for this slot.
    pub(crate) fn has(&mut self, component: (String, Digest), capabilities: CapabilitySet) {
        self.fetched.remove(&component.1);
        self.here.retain(|(other, _can)| *other != component);
        self.here.push_back((component, capabilities));
        if self.here.len() > HERE_MAX {
            self.here.pop_front();
        }
    }

    /// New work begins with this version from now on. False if it is not here.
    fn take_up(&mut self, at: usize, version: Digest) -> bool {
        let slot = self.slots.get(at);
        let fits = |(of, digest): &(String, Digest)| Some(of) == slot && *digest == version;
        let found = self.here.iter().find(|(component, _can)| fits(component));
        if version == Digest::default() {
            self.capabilities.remove(&at);
        } else if let Some((_digest, can)) = found {
            self.capabilities.insert(at, can.clone());
        } else {
            return false;
        }
        self.versions.insert(at, version);
        self.waiting.remove(&at);
        true
    }

    /// Keeps the version before, and older ones, as long as they can do what the new one cannot.
    fn remember(
        &mut self,
        at: usize,
        before: (Digest, CapabilitySet),
        (new, can): (Digest, &CapabilitySet),
    ) {
        let former = self.former.entry(at).or_default();
        former.push(before);
        former.retain(|(digest, could)| *digest != new && !can.covers(could));
        former.drain(..former.len().saturating_sub(HERE_MAX));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let fetched = self.fetched.values().map(|(again, _pause)| *again);
        fetched.chain(self.untold.iter().map(|(again, _errand)| *again)).min()
    }
}

impl Kernel {
    /// What the log has put into an agent's slot.
    fn wanted_version(&self, at: usize) -> Digest {
        let slot = self.home.employed.slots.get(at);
        let policy = slot.and_then(|slot| self.view.policy(slot));
        policy.map_or_else(Digest::default, |policy| policy.digest)
    }

    /// The slots of this node's agents, and whether new work begins with what the log has there.
    pub(crate) fn slots_of_agents(&self) -> impl Iterator<Item = (&str, bool)> {
        let employed = &self.home.employed;
        let places = employed.slots.iter().enumerate();
        places.map(|(at, slot)| (slot.as_str(), self.wanted_version(at) == employed.version(at)))
    }

    /// What an agent does a piece of work by: the newest version that can do it.
    pub(crate) fn version_for(&self, at: usize, capability: Option<&String>) -> Digest {
        let employed = &self.home.employed;
        let (Some(former), Some(wanted)) = (employed.former.get(&at), capability) else {
            return employed.version(at);
        };
        let does = |can: &CapabilitySet| can.names().contains(wanted);
        let found = former.iter().rfind(|(_digest, could)| does(could));
        let found = found.filter(|_former| !does(&self.capabilities_of(at)));
        found.map_or_else(|| employed.version(at), |(digest, _could)| *digest)
    }

    /// What an agent can do by the version that it works by.
    pub(crate) fn capabilities_of(&self, at: usize) -> CapabilitySet {
        let Some(local) = self.config.agents.get(at) else { return CapabilitySet::default() };
        let of_version = self.home.employed.capabilities.get(&at).filter(|_can| !local.limited);
        of_version.unwrap_or(&local.capabilities).clone()
    }

    /// Follows the slots of this node's agents.
    pub(crate) fn follow_versions(&mut self, now: Now) {
        for at in 0..self.config.agents.len() {
            let wanted = self.wanted_version(at);
            if wanted == self.home.employed.version(at) {
                if self.home.employed.waiting.remove(&at) {
                    self.register(now, at);
                }
                continue;
            }
            let (before, could) = (self.home.employed.version(at), self.capabilities_of(at));
            if self.home.employed.take_up(at, wanted) {
                let can = self.capabilities_of(at);
                self.home.employed.remember(at, (before, could.clone()), (wanted, &can));
                tracing::info!(agent = at, version = %wanted.short(), "new work begins with it");
                if let Some(why) = self.distrusted(at) {
                    // Back to what the node file names, which nobody vouches for.
                    self.end_life_of(now, at, why);
                } else {
                    self.skills_changed(now, at, &could);
                }
                self.return_group(now, at);
                continue;
            }
            let fetched = &mut self.home.employed.fetched;
            let due = fetched.get(&wanted).is_none_or(|(again, _pause)| *again <= now.mono);
            if due {
                // Looked at again even if no word of this preparation comes.
                let pause = fetched.get(&wanted).map_or(FETCH_AGAIN, |(_again, pause)| *pause);
                fetched.insert(wanted, (now.mono + FETCH_AGAIN_MAX, pause));
                let slot = self.home.employed.slots.get(at).cloned().unwrap_or_default();
                self.prepare_agreed(slot, wanted, Cause::Agent);
            }
        }
        if !self.home.employed.fetched.is_empty() {
            let agents = 0..self.config.agents.len();
            let wanted: BTreeSet<Digest> = agents.map(|at| self.wanted_version(at)).collect();
            self.home.employed.fetched.retain(|digest, _again| wanted.contains(digest));
        }
    }

    /// An agent has another version: it and those that stay away with it are tried anew.
    fn return_group(&mut self, now: Now, at: usize) {
        for member in self.home.employed.supervision.group_of(at) {
            self.home.employed.away.remove(&member);
            self.register(now, member);
        }
    }

    /// A version that the log has for an agent of this node is here, or cannot be had.
    pub(crate) fn version_prepared(&mut self, now: Now, digest: Digest, result: Result<(), Unfit>) {
        if let Err(unfit) = result {
            let pause = self.home.employed.fetched.get(&digest).map(|(_again, pause)| *pause);
            let pause = pause.unwrap_or(FETCH_AGAIN);
            tracing::warn!(version = %digest.short(), %unfit, ?pause, "an agent's version is not here");
            let next = (now.mono + pause, (2 * pause).min(FETCH_AGAIN_MAX));
            self.home.employed.fetched.insert(digest, next);
        }
        self.follow_versions(now);
    }

    /// Whether an agent may begin a life now. If not, it is asked again when that has changed.
    pub(crate) fn may_begin(&mut self, now: Now, at: usize) -> bool {
        let employed = &mut self.home.employed;
        if let Some(until) = employed.away.get(&at).copied().filter(|until| *until > now.mono) {
            self.home.register_at.insert(at, until);
            return false;
        }
        employed.away.remove(&at);
        let elder = employed.supervision.elder(at);
        if elder.is_some_and(|elder| !self.home.residents.lives_at(elder)) {
            return false;
        }
        let employed = &self.home.employed;
        if self.wanted_version(at) != employed.version(at) {
            self.home.employed.waiting.insert(at);
            self.follow_versions(now);
            return false;
        }
        let Some(why) = self.distrusted(at) else {
            self.home.employed.denied.remove(&at);
            return true;
        };
        // A cluster that has just begun has no audit yet, and older programs do not know the request.
        let said = (why, self.has_skills());
        if self.home.employed.denied.get(&at) != Some(&said) {
            let agent = self.config.agents.get(at).map_or("", |agent| agent.name.as_str());
            let (why, for_audit) = &said;
            tracing::error!(agent, why, "an agent of the node file is not run");
            if *for_audit {
                let (subject, why) = (agent.to_owned(), why.clone());
                self.tell_denied(now, &subject, why);
            }
            self.home.employed.denied.insert(at, said);
        }
        self.home.register_at.insert(at, now.mono + TRUST_AGAIN);
        false
    }

    /// For the audit: this node does not run what it was to.
    pub(crate) fn tell_denied(&mut self, now: Now, subject: &str, why: String) {
        let subject = format!("{subject} at node {}", self.config.node);
        let note = Request::NoteDenied { subject, why };
        self.tell_log(now, Errand::Door(Box::new(note)));
    }

    /// Why the component that the node file names is not run, where it is that which would be.
    fn distrusted(&self, at: usize) -> Option<String> {
        if self.home.employed.version(at) != Digest::default() {
            return None;
        }
        match (&self.config.agents.get(at)?.seal, self.trust()) {
            (Seal::Needless, _any) => None,
            (Seal::Missing, _any) => Some(
                "nobody has signed it: `quorate plugin sign FILE --version 1.0.0` does, or let this node \
                 take any with `unsigned = true` under [plugins]"
                    .to_owned(),
            ),
            // A new cluster does so by itself once all of its members have come.
            (Seal::Signed(_), None) => Some(
                "the cluster has yet to agree on whom it trusts; if it does not: quorate cluster \
                 feature-level raise"
                    .to_owned(),
            ),
            (Seal::Signed(manifest), Some(trust)) => trust.check_publisher(manifest).err(),
        }
    }

    /// An agent's life has begun: whoever starts after it may.
    pub(crate) fn life_of_agent_begun(&mut self, now: Now, at: usize) {
        for next in 0..self.config.agents.len() {
            let follows = self.home.employed.supervision.elder(next) == Some(at);
            if follows && !self.home.residents.lives_at(next) {
                self.register(now, next);
            }
        }
    }

    /// What an end of its work says of the agent itself.
    pub(crate) fn supervise(
        &mut self,
        now: Now,
        (at, of): (usize, Occasion),
        result: &Result<Payload, WorkFault>,
    ) {
        if !self.home.residents.lives_at(at) {
            // Its life is over, and what it had in hand says nothing of the next.
            return;
        }
        let supervision = &mut self.home.employed.supervision;
        let fault = match result {
            Ok(_output) => return supervision.did_well(at),
            Err(fault) if !fault.crashed => return,
            Err(fault) => fault.message.clone(),
        };
        let Some(Restart { agents, pause }) = supervision.crashed(now.mono, at, of) else { return };
        let then = format!("it comes back in {} s, or with another version", pause.as_secs());
        self.end_lives_of(now, at, &agents, &fault, &then);
        for ended in agents {
            self.home.employed.away.insert(ended, now.mono + pause);
            self.home.register_at.insert(ended, now.mono + pause);
        }
    }

    fn end_lives_of(&mut self, now: Now, crashed: usize, agents: &[usize], why: &str, then: &str) {
        let name = self.config.agents.get(crashed).map(|agent| agent.name.clone());
        let name = name.unwrap_or_default();
        for ended in agents {
            let reason = if *ended == crashed {
                format!("it crashed again and again, the last time with: {why}; {then}")
            } else {
                format!("`{name}` of its group crashed again and again; {then}")
            };
            self.end_life_of(now, *ended, reason);
        }
    }

    fn end_life_of(&mut self, now: Now, at: usize, reason: String) {
        let Some((agent, incarnation)) = self.home.residents.end_life(at) else { return };
        tracing::warn!(%agent, reason, "the life of a hosted agent ends");
        let request = Request::Retire { agent, incarnation, reason };
        self.tell_log(now, Errand::Door(Box::new(request)));
    }

    /// What an agent can do may be something else than the log was told. Its life goes on, where the log
    /// knows of such; else it ends, and others do what it had in hand.
    fn skills_changed(&mut self, now: Now, at: usize, told: &CapabilitySet) {
        let can = self.capabilities_of(at);
        let Some((agent, incarnation)) = self.home.residents.life_at(at) else { return };
        if can == *told {
            return;
        }
        if self.has_skills() {
            let request = Request::SetCapabilities { agent, incarnation, capabilities: can };
            return self.tell_log(now, Errand::Door(Box::new(request)));
        }
        let can = can.names().join(", ");
        self.end_life_of(now, at, format!("its next version can do {can}"));
    }

    /// Whether the log knows of agents that learn within their lives.
    pub(crate) fn has_skills(&self) -> bool {
        self.view.system().feature_level() >= FEATURE_LEVEL_CAPABILITIES
    }

    /// Whether results can be compared.
    pub(crate) fn has_findings(&self) -> bool {
        self.view.system().feature_level() >= FEATURE_LEVEL_COMPARED
    }

    /// An agent is registered as it was when that was asked for.
    pub(crate) fn registered(&mut self, now: Now, at: usize, errand: &Errand) {
        if let Errand::Door(request) = errand
            && let Request::Register(spec) = &**request
        {
            self.skills_changed(now, at, &spec.capabilities);
            self.register(now, at);
        }
    }

    pub(crate) fn tell_log(&mut self, now: Now, errand: Errand) {
        let leader = Target::Leader(GroupId::SYSTEM);
        self.begin(now, Origin::Own(Own::Tell), leader, errand, OWN_WITHIN);
    }

    pub(crate) fn log_told(&mut self, now: Now, errand: Errand, result: Result<Done, Setback>) {
        // The log has the last word: the life is over there, or another has begun.
        let in_vain = result.is_err_and(|setback| last_word(&setback).is_none());
        // Of two that were on their way together, the older may have come last.
        let is_old =
            self.skills_in(&errand).is_some_and(|(at, said)| *said != self.capabilities_of(at));
        if in_vain || is_old {
            self.home.employed.untold.push((now.mono + OWN_AGAIN, errand));
        }
    }

    /// Which agent of this node an errand is about that says what it can do, and what that is.
    fn skills_in<'a>(&self, errand: &'a Errand) -> Option<(usize, &'a CapabilitySet)> {
        let Errand::Door(request) = errand else { return None };
        let Request::SetCapabilities { agent, incarnation, capabilities } = &**request else {
            return None;
        };
        Some((self.home.residents.place_of(*agent, *incarnation)?, capabilities))
    }

    pub(crate) fn settle_employed(&mut self, now: Now) {
        let due = |time: &Time| *time <= now.mono;
        let employed = &mut self.home.employed;
        let again: Vec<Errand> = employed
            .untold
            .extract_if(.., |(at, _errand)| due(at))
            .map(|(_at, errand)| errand)
            .collect();
        let late = employed.fetched.values().any(|(again, _pause)| due(again));
        for errand in again {
            match self.skills_in(&errand).map(|(at, said)| (at, said.clone())) {
                Some((at, said)) if said != self.capabilities_of(at) => {
                    self.skills_changed(now, at, &said);
                    self.register(now, at);
                }
                Some(_) | None => self.tell_log(now, errand),
            }
        }
        if late {
            self.follow_versions(now);
        }
    }
}
