//! A pool: a set of interchangeable agents and the router that chooses among them. During a
//! rollout, a second router runs the secondary policy version.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quorate_policy::{Inputs, Observation, Outcome, Slot, Snapshot};
use quorate_types::member::Labels;
use quorate_types::{AgentId, LoadSample, NodeId, PolicyEpoch};
use serde::{Deserialize, Serialize};

use crate::endpoints::{Candidate, Endpoints, TableChange};
use crate::policy_loader::{GuardedPolicy, PolicyRef};
use crate::router::{NoPick, Pick, Router};
use crate::versions::{Versions, is_in_share};
use crate::work::WorkItem;

/// A token that identifies a choice, for closing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChoiceToken {
    slot: Slot,
    by: u32,
    /// The other version's mark, if it would have made the same choice.
    also: Option<u32>,
}

/// A chosen agent and the context of the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The chosen agent.
    pub candidate: Candidate,
    /// The token for closing the choice.
    pub decided: ChoiceToken,
    /// The epoch of the version that decided.
    pub epoch: PolicyEpoch,
    /// Whether that version's native fallback answered.
    pub fallback: bool,
    /// Whether the version failed on this choice. A failed batch counts only for its first choice.
    pub failed: bool,
    /// The answer of the version that did not decide.
    pub shadow: Option<ShadowPick>,
    /// Number of candidates.
    pub candidates: u32,
    /// The agent's load as the policy saw it, with this node's in-flight count.
    pub reading: LoadSample,
}

/// The answer of a version that was consulted but did not decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShadowPick {
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// Whether it would have chosen the same agent.
    pub same: bool,
    /// Whether its native fallback answered.
    pub fallback: bool,
    /// Whether it has failed for this choice.
    pub failed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PoolState {
    #[serde(rename = "seats")]
    pub(crate) assignments: Vec<(AgentId, Slot)>,
    pub(crate) open: Vec<Slot>,
    pub(crate) state: Snapshot,
}

/// Limit of earlier marks per version. Each successor adds one. A choice that stays open across
/// more successors is closed without notifying the newest version.
const MARKS_MAX: usize = 256;

#[derive(Debug)]
struct Version {
    /// The mark on this version's choices. Changes at each `save`, because the successor knows only
    /// the choices made before it.
    id: u32,
    /// Earlier marks that this version knows: its own and those of its predecessors.
    earlier: BTreeSet<u32>,
    policy: PolicyRef,
    router: Router,
}

impl Version {
    fn knows(&self, mark: u32) -> bool {
        self.id == mark || self.earlier.contains(&mark)
    }

    /// Whether this version's state includes the choice, whichever version made it.
    fn knows_of(&self, choice: &ChoiceToken) -> bool {
        self.knows(choice.by) || choice.also.is_some_and(|also| self.knows(also))
    }

    /// Saves the state for a successor, and marks later choices with `next`.
    fn save(&mut self, next: u32) -> Option<Snapshot> {
        let saved = self.router.save()?;
        self.earlier.insert(std::mem::replace(&mut self.id, next));
        if self.earlier.len() > MARKS_MAX {
            self.earlier.pop_first();
        }
        Some(saved)
    }
}

/// The approximate memory of a pool without its instances, and of each of its slots, in bytes.
const POOL_BYTES: usize = 2048;
const SLOT_BYTES: usize = 160;

/// A set of agents under one policy, or two.
#[derive(Debug)]
pub struct Pool {
    table: Endpoints,
    /// The active version, then the secondary one.
    versions: Vec<Version>,
    /// The share of keys that the secondary version decides.
    share: Range<u32>,
    marks: u32,
    batch: u32,
    /// Choices made since the table last changed.
    table_uses: u32,
    /// The number of known agents after the last search for those that are gone.
    retained: usize,
}

impl Pool {
    /// Creates an empty pool that leases `batch` picks at a time. `open` instantiates a policy.
    pub fn new(
        versions: &Versions,
        batch: u32,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> Self {
        let mut pool = Self::empty(batch);
        pool.set_versions(versions, open);
        pool
    }

    fn empty(batch: u32) -> Self {
        Self {
            table: Endpoints::default(),
            versions: Vec::new(),
            share: 0..0,
            marks: 0,
            batch,
            table_uses: 0,
            retained: 0,
        }
    }

    /// Restores a pool from the state saved before a restart, with the agents that are present now.
    pub(crate) fn restore(
        versions: &Versions,
        batch: u32,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
        saved: &PoolState,
        agents: Vec<Candidate>,
    ) -> Self {
        let mut table = Endpoints::restore(&saved.assignments);
        table.set(agents);
        let mut pool = Self { table, share: versions.share(), ..Self::empty(batch) };
        let before = pool.mark();
        let state = (saved.state.clone(), BTreeSet::from([before]));
        for policy in versions.all() {
            let mut version = pool.open_version(policy, Some(&state), &open);
            if version.knows(before) {
                // These calls ended with the previous process.
                for slot in &saved.open {
                    version.router.learn(Observation::new(*slot, 0, Outcome::Unused));
                }
            }
            pool.versions.push(version);
        }
        pool
    }

    /// Saves the active version's state and those `open` choices that it knows. Returns `None`
    /// while the native fallback answers, because its state is not the component's.
    pub(crate) fn save_state(
        &mut self,
        open: impl Iterator<Item = ChoiceToken>,
    ) -> Option<PoolState> {
        let active = self.versions.first_mut().filter(|it| !it.router.is_using_fallback())?;
        let state = active.router.save()?;
        let open = open.filter(|token| active.knows_of(token)).map(|token| token.slot);
        let open = open.chain(active.router.unobserved().iter().map(|end| end.slot)).collect();
        Some(PoolState { assignments: self.table.assignments().collect(), open, state })
    }

    /// Switches to `versions`. A version that is already open keeps its instance; a new one starts
    /// from the active version's state.
    pub fn set_versions(
        &mut self,
        versions: &Versions,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) {
        let mut here = std::mem::take(&mut self.versions);
        let is_here = |policy: &PolicyRef| here.iter().any(|one| one.policy.is_same_as(policy));
        let saved = if versions.all().all(is_here) {
            None
        } else {
            let mark = self.mark();
            here.first_mut().and_then(|active| Some((active.save(mark)?, active.earlier.clone())))
        };
        let unobserved = here.first().map(|active| active.router.unobserved().to_vec());
        for policy in versions.all() {
            let index = here.iter().position(|one| one.policy.is_same_as(policy));
            let version = match index {
                Some(index) => Version { policy: policy.clone(), ..here.remove(index) },
                None => {
                    let mut version = self.open_version(policy, saved.as_ref(), &open);
                    // The state of a parked predecessor lacks the outcomes since it was parked.
                    let inherits = !version.earlier.is_empty();
                    for end in unobserved.iter().flatten().filter(|_end| inherits) {
                        version.router.learn(*end);
                        version.router.on_count(end.slot, &self.table);
                    }
                    version
                }
            };
            self.versions.push(version);
        }
        self.share = versions.share();
    }

    /// Opens a new version. If it restores a predecessor's state, it also inherits the open choices
    /// in that state and will observe their outcomes.
    fn open_version(
        &mut self,
        policy: &PolicyRef,
        saved: Option<&(Snapshot, BTreeSet<u32>)>,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> Version {
        let instance = policy.instance(|| open(policy, saved.map(|(state, _marks)| state)));
        let inherited = saved.filter(|_saved| instance.restored_state());
        let earlier = inherited.map(|(_state, marks)| marks.clone()).unwrap_or_default();
        let router = Router::new(instance, self.batch, &self.table);
        Version { id: self.mark(), earlier, policy: policy.clone(), router }
    }

    fn mark(&mut self) -> u32 {
        self.marks += 1;
        self.marks
    }

    /// Replaces the policy instances with their saved state. Choices can still be closed. Returns
    /// the approximate size of the parked pool in bytes.
    pub(crate) fn park(&mut self) -> usize {
        let saved: usize = self.versions.iter_mut().map(|version| version.router.park()).sum();
        POOL_BYTES + SLOT_BYTES * self.table.width() + saved
    }

    /// Reopens the instances of a parked pool.
    pub(crate) fn resume(
        &mut self,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) {
        for Version { id, earlier, policy, router } in &mut self.versions {
            if !router.resume(&self.table, |saved| policy.instance(|| open(policy, saved))) {
                self.marks += 1;
                (*id, *earlier) = (self.marks, BTreeSet::new());
            }
        }
    }

    /// Replaces the agents. The policies get a whole table only if more than the load has changed.
    pub fn set(&mut self, candidates: Vec<Candidate>) {
        match self.table.set(candidates) {
            TableChange::Replaced => {
                self.table_uses = 0;
                self.versions.iter_mut().for_each(|version| version.router.replace(&self.table));
            }
            TableChange::Resampled(slots) => slots.into_iter().for_each(|slot| self.resample(slot)),
        }
    }

    /// Tells the policies that this node's agents are local.
    pub(crate) fn set_home(&mut self, home: Option<NodeId>, labels: &Labels) {
        if self.table.set_home(home, labels) {
            self.versions.iter_mut().for_each(|version| version.router.replace(&self.table));
        }
    }

    /// Stores a load sample, if its agent is in the table.
    pub fn set_reading(&mut self, agent: AgentId, reading: LoadSample) {
        if let Some(slot) = self.table.set_reading(agent, reading) {
            self.resample(slot);
        }
    }

    fn resample(&mut self, slot: Slot) {
        self.table_uses = 0;
        self.versions.iter_mut().for_each(|version| version.router.on_sample(slot, &self.table));
    }

    /// The table that choices are made from.
    pub const fn table(&self) -> &Endpoints {
        &self.table
    }

    /// Sets the batch size, so that the next `choices` choices need only one policy call.
    pub fn expect(&mut self, choices: usize) {
        self.batch = u32::try_from(choices).unwrap_or(u32::MAX);
        for version in &mut self.versions {
            version.router.set_batch(self.batch);
        }
    }

    /// Leases single picks until the table has served `batch` choices, and then whole batches.
    /// A change to the table voids the rest of a batch. If that happened after every choice, a
    /// rotating policy would advance by whole batches and could pick the same agent each time.
    pub(crate) fn pace(&mut self, batch: u32) {
        let batch = if self.table_uses < batch { 1 } else { batch };
        if batch != self.batch {
            self.expect(usize::try_from(batch).unwrap_or(1));
        }
    }

    /// Forgets the agents for which `known`, given the number of open choices, returns false. The
    /// search runs only once the number of agents has doubled, so its cost per agent is constant.
    pub fn retain_agents(&mut self, known: impl Fn(AgentId, i64) -> bool) {
        if self.table.known() > 2 * self.retained {
            self.table.retain(known);
            self.retained = self.table.known();
        }
    }

    /// Overrides an agent's in-flight count with the ledger's. Later choices add to it.
    pub fn set_in_flight(&mut self, agent: AgentId, count: u32) {
        if let Some(slot) = self.table.set_in_flight(agent, count) {
            self.count(slot, 0);
        }
    }

    /// The agent's number of open picks.
    pub fn in_flight(&self, agent: AgentId) -> i64 {
        self.table.slot_of(agent).map_or(0, |slot| self.table.in_flight(slot))
    }

    /// The active version.
    pub fn active(&self) -> &PolicyRef {
        &self.versions[0].policy
    }

    /// The optional inputs of each version that reads details.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Arc<Inputs>> {
        self.versions.iter().filter_map(|version| version.router.inputs())
    }

    /// The secondary version decides for its share of rollout keys, and never without one.
    fn is_for_secondary(&self, work: &WorkItem<'_>) -> bool {
        self.versions.len() > 1 && work.rollout_key.is_some_and(|key| is_in_share(key, &self.share))
    }

    fn deciding(&self, work: &WorkItem<'_>) -> &Version {
        &self.versions[usize::from(self.is_for_secondary(work))]
    }

    /// The epoch of the version that decides for this work.
    pub(crate) fn epoch_for(&self, work: &WorkItem<'_>) -> PolicyEpoch {
        self.deciding(work).policy.epoch
    }

    /// The optional inputs of that version. Only a version that has any may decline agents.
    pub fn inputs_for(&self, work: &WorkItem<'_>) -> Option<&Inputs> {
        self.deciding(work).router.inputs().map(Arc::as_ref)
    }

    /// Like [`Self::choose_for`], for work that has nothing but a rollout key.
    pub fn choose(&mut self, rollout_key: Option<u64>, passed: u64) -> Option<Choice> {
        self.choose_for(&WorkItem { rollout_key, ..WorkItem::default() }, passed)
    }

    /// Chooses an agent, for work that waits whatever the reason is. `passed` counts the choices
    /// already skipped.
    pub fn choose_for(&mut self, work: &WorkItem<'_>, passed: u64) -> Option<Choice> {
        self.decide(work, passed).ok()
    }

    /// Chooses an agent. `passed` counts the choices already skipped, so that a policy with key
    /// affinity picks another agent.
    pub(crate) fn decide(&mut self, work: &WorkItem<'_>, passed: u64) -> Result<Choice, NoPick> {
        let is_secondary = self.is_for_secondary(work);
        let (by, other) = match self.versions.as_mut_slice() {
            [active, secondary] if is_secondary => (secondary, Some(active)),
            [active, secondary, ..] => (active, Some(secondary)),
            [active] => (active, None),
            [] => unreachable!("a pool always has an active version"),
        };

        let shadow = other.map(|other| (other.router.pick(work, passed, &self.table), other));
        let picked = by.router.pick(work, passed, &self.table);
        let secondary = shadow.map(|(shadow, other)| {
            let failed = shadow.as_ref().map_or_else(|none| none.failed, |pick| pick.failed);
            let shadow = shadow.ok();
            let same = picked.as_ref().ok().zip(shadow).is_some_and(|(a, b)| a.slot == b.slot);
            if let Some(Pick { slot, .. }) = shadow.filter(|_shadow| !same) {
                other.router.learn(Observation::new(slot, 0, Outcome::Unused));
            }
            let fallback = shadow.is_some_and(|shadow| shadow.fallback);
            (other.id, ShadowPick { epoch: other.policy.epoch, same, fallback, failed })
        });

        let pick = picked?;
        self.table_uses = self.table_uses.saturating_add(1);
        let also = secondary.filter(|(_id, shadow)| shadow.same).map(|(id, _shadow)| id);
        let candidate = self.table.at(pick.slot).ok_or_else(NoPick::default)?.clone();
        let in_flight = u32::try_from(self.table.in_flight(pick.slot)).unwrap_or(0);
        let reading = LoadSample { in_flight, ..candidate.reading };
        let choice = Choice {
            candidate,
            decided: ChoiceToken { slot: pick.slot, by: by.id, also },
            epoch: by.policy.epoch,
            fallback: pick.fallback,
            failed: pick.failed,
            shadow: secondary.map(|(_id, shadow)| shadow),
            candidates: u32::try_from(self.table.members().len()).unwrap_or(u32::MAX),
            reading,
        };
        self.count(pick.slot, 1);
        Ok(choice)
    }

    /// Counts work that the host has given to an agent. No policy observes its outcome.
    pub(crate) fn count_own_choice(&mut self, agent: AgentId) -> Option<ChoiceToken> {
        let slot = self.table.slot_of(agent)?;
        self.count(slot, 1);
        // Marks start at 1.
        Some(ChoiceToken { slot, by: 0, also: None })
    }

    fn count(&mut self, slot: Slot, change: i64) {
        self.table.count(slot, change);
        self.versions.iter_mut().for_each(|version| version.router.on_count(slot, &self.table));
    }

    /// Closes a choice. Each version that knows the choice observes its outcome once.
    pub fn close(&mut self, decided: ChoiceToken, latency_us: u64, outcome: Outcome) {
        self.close_with(decided, Observation::new(decided.slot, latency_us, outcome));
    }

    /// Like [`Self::close`], with all that is known of the outcome. The slot is that of the token.
    pub(crate) fn close_with(&mut self, decided: ChoiceToken, ended: Observation) {
        self.count(decided.slot, -1);
        for version in &mut self.versions {
            if version.knows_of(&decided) {
                version.router.learn(Observation { slot: decided.slot, ..ended });
            }
        }
    }
}

#[cfg(test)]
mod tests;
