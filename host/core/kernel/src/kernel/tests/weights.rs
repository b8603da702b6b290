//! Agent weights from the config file.

use std::collections::BTreeMap;

use super::*;

#[test]
fn calls_follow_agent_weights() {
    let mut env = Harness::with_members(&[("default", "echo"), ("default", "shout")], &[NODE]);
    for (agent, weight) in env.kernel.state.config.agents.iter_mut().zip([1, 3]) {
        agent.capabilities = CapabilitySet::from(vec!["echo".to_owned()]);
        agent.weight = weight;
    }
    env.lead(true);
    env.put("weighted", &[]);
    let mut done = BTreeMap::new();
    for number in 0..40 {
        env.feed(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
        let (work, order) = env.work.pop().expect("work was started");
        *done.entry(order.agent).or_insert(0) += 1;
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(done, BTreeMap::from([(0, 10), (1, 30)]));
}
