//! Agent weights from the config file.

use std::collections::BTreeMap;

use quorate_dispatch::GuardedPolicy;
use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};

use super::fake_source::FakeSource;
use super::*;

/// Gives each slot as many turns as its weight.
pub(super) struct ByWeight {
    descriptor: Descriptor,
    turns: Vec<Slot>,
    picks: usize,
}

impl ByWeight {
    pub(super) fn new() -> Self {
        let descriptor = Descriptor {
            name: "by-weight".to_owned(),
            state_schema: 1,
            reads_schemas: Vec::new(),
            features: vec![Feature::Weight],
            batch_max: 1,
        };
        Self { descriptor, turns: Vec::new(), picks: 0 }
    }
}

impl GuardedPolicy for ByWeight {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn restored_state(&self) -> bool {
        false
    }
}

impl Balancer for ByWeight {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], weights: &[i64]) -> Result<(), Fault> {
        let weighted = slots.iter().zip(weights);
        self.turns = weighted.flat_map(|(slot, weight)| (0..*weight).map(|_turn| *slot)).collect();
        Ok(())
    }

    fn patch(&mut self, _feature: Feature, _slots: &[Slot], _values: &[i64]) -> Result<(), Fault> {
        unreachable!("a new weight comes with a whole table")
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        self.picks += 1;
        Ok(self.turns.iter().copied().cycle().nth(self.picks))
    }

    fn observe(&mut self, _ended: &[Observation]) -> Result<(), Fault> {
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Err(Fault::Unavailable(0))
    }
}

#[test]
fn calls_follow_agent_weights() {
    let mut env = Harness::with_members(&[("default", "echo"), ("default", "shout")], &[NODE]);
    for (agent, weight) in env.kernel.state.config.agents.iter_mut().zip([1, 3]) {
        agent.capabilities = CapabilitySet::from(vec!["echo".to_owned()]);
        agent.weight = weight;
    }
    env.use_source(FakeSource::default());
    env.lead(true);
    env.put("by-weight", &[]);
    let mut done = BTreeMap::new();
    for number in 0..40 {
        env.feed(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
        let (work, order) = env.work.pop().expect("work was started");
        *done.entry(order.agent).or_insert(0) += 1;
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(done, BTreeMap::from([(0, 10), (1, 30)]));
}
