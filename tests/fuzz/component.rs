//! Fuzzes plugin loading: inspects, verifies, compiles and runs arbitrary bytes as a node does.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_wasm::{AgentHost, AgentLimits, ComponentInfo, Grants, PolicyHost, PolicyLimits};

struct Hosts {
    policies: PolicyHost,
    agents: AgentHost,
}

static HOSTS: LazyLock<Hosts> = LazyLock::new(|| {
    let (Ok(policies), Ok(agents)) = (
        PolicyHost::new(PolicyLimits::simulated(), None),
        AgentHost::new(AgentLimits::simulated(), None),
    ) else {
        panic!("the engines start")
    };
    Hosts { policies, agents }
});

fuzz_target!(|component: &[u8]| {
    let signed = quorate_signing::verify_plugin(component);
    let outline = ComponentInfo::read(component);
    let policy = HOSTS.policies.admit(component);
    let agent = HOSTS.agents.admit(component, Grants::ALL);
    // No host accepts an unparsable component, and a modified one fails signature verification.
    assert!(outline.is_ok() || policy.is_err() && agent.is_err());
    assert!(!matches!(signed, Ok(Some(_))) || outline.is_ok());
    if let Ok(policy) = policy
        && let Ok(mut opened) = policy.open(b"", 7)
    {
        use quorate_policy::Balancer as _;
        // The host accepts only a choice that is in the pool. Only a policy that reads details
        // may decline all endpoints.
        let may_decline = opened.inputs().is_some();
        let slots = [3, 5, 9];
        let columns = vec![1; slots.len() * policy.descriptor().features.len()];
        if opened.replace(1, &slots, &columns).is_ok() {
            for key in 0..3 {
                let Ok(picked) = opened.pick(key, 1) else { break };
                assert!(picked.map_or(may_decline, |slot| slots.contains(&slot)));
            }
        }
    }
});
