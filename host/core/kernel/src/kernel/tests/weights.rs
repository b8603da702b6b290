//! Weights of agents, as node files give them.

use std::collections::BTreeMap;

use super::*;

#[test]
fn an_agent_is_chosen_as_often_as_its_weight_says() {
    let mut one = One::made(&[("default", "echo"), ("default", "shout")], &[NODE]);
    for (agent, weight) in one.kernel.config.agents.iter_mut().zip([1, 3]) {
        agent.capabilities = CapabilitySet::from(vec!["echo".to_owned()]);
        agent.weight = weight;
    }
    one.lead(true);
    one.put("weighted", &[]);
    let mut done = BTreeMap::new();
    for number in 0..40 {
        one.give(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
        let (work, order) = one.work.pop().expect("work was handed over");
        *done.entry(order.agent).or_insert(0) += 1;
        one.give(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(done, BTreeMap::from([(0, 10), (1, 30)]));
}
