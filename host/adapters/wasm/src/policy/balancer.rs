//! Adapts a policy component to the [`Balancer`] trait.
//!
//! A pick does not allocate. Every result is validated against the pool's slots.

use quorate_policy::{
    Balancer, Decision, Descriptor, Fault, Feature, Inputs, Observation, Slot, Snapshot, Work,
};
use quorate_types::member::Labels;
use quorate_types::routing::{EndpointDetails, Rejection, WorkInputs};

use crate::policy::abi::{AbiVersion, BALANCER_VERSIONS, BalancerAbi};
use crate::policy::fallback::native::BalancerFallback;
use crate::policy::instance::{Failure, PolicyInstance};
use crate::policy::slot_set::SlotSet;
use crate::policy::world::{PolicyWorld, World};

/// The world of balancers.
#[derive(Clone, Copy, Debug)]
pub struct BalancerWorld;

impl PolicyWorld for BalancerWorld {}

impl World for BalancerWorld {
    const NAME: &'static str = "quorate:balancer/policy@0.3.0";
    const VERSIONS: &'static [AbiVersion<Self::Abi>] = BALANCER_VERSIONS;

    type Abi = dyn BalancerAbi;
    /// The slots of the pool.
    type State = SlotSet;
    type Fallback = BalancerFallback;

    fn prime(instance: &mut ComponentBalancer, fallback: &BalancerFallback) -> Result<(), Fault> {
        fallback.table.copy_to(instance)
    }

    fn component_failed(fallback: &mut BalancerFallback) {
        fallback.native.current = false;
    }
}

/// One instance of an admitted balancer.
pub type ComponentBalancer = PolicyInstance<BalancerWorld>;

impl ComponentBalancer {
    #[inline]
    fn fuel_for_picks(&self, picks: usize) -> u64 {
        self.limits.fuel_for_picks(picks, self.state.len())
    }

    /// Passes the collected changes of the endpoints to a policy that reads details. A pick does
    /// this first.
    ///
    /// # Errors
    /// The policy trapped or exceeded its budget.
    pub fn send_changes(&mut self) -> Result<(), Fault> {
        while self.send_next_change()?.is_some() {}
        Ok(())
    }

    /// Makes one of those calls, if any is left. Returns the items for which it got fuel.
    pub(crate) fn send_next_change(&mut self) -> Result<Option<usize>, Fault> {
        let Some(changed) = self.sandbox.abi.detailed().and_then(|abi| abi.stage_changes()) else {
            return Ok(None);
        };

        // A policy may have to look through all of its endpoints.
        let items = changed + self.state.len();
        self.enter(self.limits.fuel_for_items(items), |guest, store, pool| {
            guest.detailed().map_or(Ok(()), |guest| guest.send_changes(store, pool))
        })?;
        Ok(Some(items))
    }

    /// Returns the items for which a policy that reads details gets fuel in a pick.
    pub(crate) fn items_of_pick(&self, work: &Work<'_>) -> usize {
        let WorkInputs { labels, headers, prefix, .. } = &work.inputs;
        let texts = labels.len() + headers.len() + work.attributes.len();
        4 * texts + prefix.len() + work.skip.len() + self.state.len()
    }

    /// Asks a policy that reads details, which may decline all endpoints.
    fn decide_with_details(&mut self, work: &Work<'_>) -> Result<Decision, Fault> {
        self.send_changes()?;

        let fuel = self.limits.fuel_for_items(self.items_of_pick(work));
        let decision = self.enter(fuel, |guest, store, pool| {
            guest.detailed().map_or(Ok(Decision::Wait), |guest| guest.decide(store, pool, work))
        })?;

        match decision {
            Decision::Endpoint(slot) if work.skip.contains(&slot) => {
                Err(self.illegal(format!("the policy picked slot {slot}, which is in `skip`")))
            }
            Decision::Endpoint(slot) => self.check(Some(slot)).map(Decision::from),
            Decision::Reject(Rejection { status: status @ (..400 | 600..), .. }) => {
                Err(self.illegal(format!("a rejection's status is from 400 to 599, not {status}")))
            }
            Decision::Wait | Decision::Reject(_) => Ok(decision),
        }
    }

    #[cold]
    fn refused(&mut self, rejection: Fault) -> Fault {
        self.failure = Some(Failure::Refused);
        rejection
    }

    #[inline]
    fn check(&mut self, picked: Option<Slot>) -> Result<Option<Slot>, Fault> {
        match picked {
            Some(slot) if self.state.contains(slot) => Ok(picked),
            None if self.state.is_empty() => Ok(None),
            Some(slot) => {
                let message = format!("the policy picked slot {slot}, which is not in the pool");
                Err(self.illegal(message))
            }
            None => Err(self.illegal(format!("policy picked none of {} slots", self.state.len()))),
        }
    }
}

impl Balancer for ComponentBalancer {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        check_table(&self.descriptor, slots, columns)?;
        let fuel = self.limits.fuel_for_items(slots.len() + columns.len() + self.state.len());
        let taken = self.enter(fuel, |guest, store, pool| {
            guest.replace(store, pool, revision, slots, columns)
        })?;
        taken.map_err(|rejection| self.refused(rejection))?;
        self.state.replace(slots);
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        let index = check_patch(&self.descriptor, &self.state, feature, slots, values)?;
        let fuel = self.limits.fuel_for_items(slots.len());
        let taken = self
            .enter(fuel, |guest, store, pool| guest.patch(store, pool, (index, slots, values)))?;
        taken.map_err(|rejection| self.refused(rejection))
    }

    #[inline]
    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        if self.inputs().is_some() {
            let inputs = WorkInputs { key: Some(key), cost: Some(cost), ..WorkInputs::default() };
            return self.choose(key, &Work { inputs, ..Work::default() });
        }

        let fuel = self.fuel_for_picks(1);
        let picked = self.enter(fuel, |guest, store, pool| guest.pick(store, pool, key, cost))?;
        self.check(picked)
    }

    fn inputs(&self) -> Option<&Inputs> {
        self.sandbox.abi.inputs()
    }

    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
        if let Some(abi) = self.sandbox.abi.detailed() {
            abi.set_details(details);
        }
    }

    fn set_entry_labels(&mut self, labels: &Labels) {
        if let Some(abi) = self.sandbox.abi.detailed() {
            abi.set_entry_labels(labels);
        }
    }

    fn decide(&mut self, key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        match self.inputs() {
            Some(_inputs) => self.decide_with_details(work),
            None => self.pick(key, work.inputs.cost.unwrap_or(1)).map(Decision::from),
        }
    }

    fn pick_batch(&mut self, first_key: u64, count: u32, out: &mut Vec<Slot>) -> Result<(), Fault> {
        if self.inputs().is_some() {
            let picks = (0..count).map(|nth| self.pick(first_key.wrapping_add(nth.into()), 1));
            out.extend(picks.collect::<Result<Vec<_>, _>>()?.into_iter().flatten());
            return Ok(());
        }

        let before = out.len();
        let mut done = 0;
        while done < count {
            let wanted = (count - done).min(self.descriptor.batch_max);
            let key = first_key.wrapping_add(u64::from(done));
            let fuel = self.fuel_for_picks(length(wanted));
            let picked =
                self.enter(fuel, |guest, store, pool| guest.pick_batch(store, pool, key, wanted))?;
            if self.state.is_empty() && picked.is_empty() {
                return Ok(());
            }
            let legal = picked.len() == length(wanted)
                && picked.iter().all(|slot| self.state.contains(*slot));
            if !legal {
                out.truncate(before);
                return Err(self.illegal(format!(
                    "a batch of {wanted} from {} slots gave {} picks, or one not in the pool",
                    self.state.len(),
                    picked.len()
                )));
            }
            out.extend_from_slice(&picked);
            done += wanted;
        }
        Ok(())
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        let fuel = self.limits.fuel_for_observations(ended.len());
        self.enter(fuel, |guest, store, pool| guest.observe(store, pool, ended))
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.snapshot()
    }
}

pub(crate) fn check_table(
    descriptor: &Descriptor,
    slots: &[Slot],
    columns: &[i64],
) -> Result<(), Fault> {
    if !slots.is_sorted_by(|left, right| left < right) {
        return Err(Fault::Invalid("slots must ascend without repeats".to_owned()));
    }
    let (features, wanted) = (descriptor.features.len(), descriptor.features.len() * slots.len());
    if columns.len() == wanted {
        return Ok(());
    }
    let (got, slots) = (columns.len(), slots.len());
    Err(Fault::Invalid(format!(
        "{slots} slots of {features} features are {wanted} values, not {got}"
    )))
}

/// Validates a patch against the pool and returns the feature's index in the descriptor.
pub(crate) fn check_patch(
    descriptor: &Descriptor,
    members: &SlotSet,
    feature: Feature,
    slots: &[Slot],
    values: &[i64],
) -> Result<u32, Fault> {
    let index = (0..).zip(&descriptor.features).find(|(_index, one)| **one == feature);
    let Some((index, _feature)) = index else {
        let (policy, column) = (&descriptor.name, feature.name());
        return Err(Fault::Invalid(format!("{policy} has no column `{column}`")));
    };
    if slots.len() != values.len() {
        return Err(Fault::Invalid(format!("{} values for {} slots", values.len(), slots.len())));
    }
    match slots.iter().find(|slot| !members.contains(**slot)) {
        Some(slot) => Err(Fault::Invalid(format!("slot {slot} is not in the pool"))),
        None => Ok(index),
    }
}

fn length(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
