//! A guarded balancer, which keeps a copy of the endpoint table for its fallback and its restarts.

use quorate_policy::{
    Balancer, Decision, Descriptor, Fault, Feature, Inputs, Observation, Slot, Snapshot, Work,
};
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;

use super::GuardedBalancer;
use super::native::BalancerFallback;
use crate::policy::balancer::{check_patch, check_table};

impl GuardedBalancer {
    #[cold]
    fn native(&mut self) -> Result<&mut dyn Balancer, Fault> {
        let descriptor = self.component.descriptor();
        let BalancerFallback { native, table } = &mut self.fallback;
        native.ready(&descriptor.name, &self.config, self.seed, table, descriptor)
    }
}

impl Balancer for GuardedBalancer {
    fn describe(&self) -> &Descriptor {
        self.component.descriptor()
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        check_table(self.component.descriptor(), slots, columns)?;
        self.fallback.table.replace(revision, slots, columns);
        self.fallback.native.current = false;
        self.notify(|live| live.replace(revision, slots, columns));
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        let BalancerFallback { native, table } = &mut self.fallback;
        let index =
            check_patch(self.component.descriptor(), &table.members, feature, slots, values)?;
        table.patch(index, slots, values);
        native.patch(feature, slots, values);
        self.notify(|live| live.patch(feature, slots, values));
        Ok(())
    }

    #[inline]
    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        match self.ask(1, |live| live.pick(key, cost)) {
            Some(picked) => Ok(picked),
            None => self.native()?.pick(key, cost),
        }
    }

    fn inputs(&self) -> Option<&Inputs> {
        match &self.rejecting {
            Some(rejecting) => Some(&rejecting.inputs),
            None => self.live.as_ref()?.inputs(),
        }
    }

    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
        self.fallback.table.details.extend(details.iter().cloned());
        self.live.iter_mut().for_each(|live| live.set_details(details));
    }

    fn set_entry_labels(&mut self, labels: &Labels) {
        self.fallback.table.entry_labels.clone_from(labels);
        self.live.iter_mut().for_each(|live| live.set_entry_labels(labels));
    }

    fn decide(&mut self, key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        if self.rejecting.is_some() {
            return self.decide_or_reject(key, work);
        }
        match self.ask(1, |live| live.decide(key, work)) {
            Some(decision) => Ok(decision),
            None => self.native()?.decide(key, work),
        }
    }

    fn pick_batch(&mut self, first_key: u64, count: u32, out: &mut Vec<Slot>) -> Result<(), Fault> {
        match self.ask(u64::from(count), |live| live.pick_batch(first_key, count, out)) {
            Some(()) => Ok(()),
            None => self.native()?.pick_batch(first_key, count, out),
        }
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        if self.live.is_none() {
            return self.fallback.native.observe(ended);
        }
        self.notify(|live| live.observe(ended));
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.snapshot()
    }
}
