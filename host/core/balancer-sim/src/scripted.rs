//! A policy for tests, which reads details and whose choice is a function.

use quorate_policy::{
    Balancer, Decision, Descriptor, Fault, Feature, Inputs, Observation, Slot, Snapshot, Work,
};
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;

use crate::comparison::ComparedPolicy;

type Choose = fn(&Scripted, &Work<'_>) -> Option<Slot>;

pub(crate) struct Scripted {
    descriptor: Descriptor,
    inputs: Inputs,
    choose: Choose,
    /// The work in flight from all nodes, in the order of the slots.
    pub(crate) totals: Vec<i64>,
    pub(crate) weights: Vec<i64>,
    pub(crate) details: Vec<(Slot, EndpointDetails)>,
    pub(crate) entry_labels: Labels,
}

pub(crate) fn scripted(inputs: Inputs, choose: Choose) -> ComparedPolicy {
    let descriptor = Descriptor {
        name: "scripted".to_owned(),
        state_schema: 1,
        reads_schemas: vec![1],
        features: vec![Feature::TotalInFlight, Feature::Weight],
        batch_max: 1,
    };
    ComparedPolicy::candidate(descriptor.name.clone(), move |_seed| {
        Ok(Box::new(Scripted {
            descriptor: descriptor.clone(),
            inputs: inputs.clone(),
            choose,
            totals: Vec::new(),
            weights: Vec::new(),
            details: Vec::new(),
            entry_labels: Labels::new(),
        }))
    })
}

impl Balancer for Scripted {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        let (totals, weights) = columns.split_at(slots.len());
        self.totals = totals.to_vec();
        self.weights = weights.to_vec();
        Ok(())
    }

    fn patch(&mut self, _feature: Feature, _slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.totals = values.to_vec();
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        unreachable!("a policy that reads details is asked with `choose`")
    }

    fn inputs(&self) -> Option<&Inputs> {
        Some(&self.inputs)
    }

    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
        self.details = details.to_vec();
    }

    fn set_entry_labels(&mut self, labels: &Labels) {
        self.entry_labels.clone_from(labels);
    }

    fn decide(&mut self, _key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        Ok((self.choose)(self, work).into())
    }

    fn observe(&mut self, _ended: &[Observation]) -> Result<(), Fault> {
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        unreachable!("no simulation saves a policy")
    }
}
