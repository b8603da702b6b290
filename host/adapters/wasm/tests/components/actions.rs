//! The grants of `quorate:actions`, and the check of an agent that uses them.

use quorate_wasm::builtin::testing::ACTIONS_PROBE;
use quorate_wasm::conformance::check_agent;
use quorate_wasm::{AgentHost, AgentLimits, Grant};

#[test]
fn each_interface_needs_its_own_grant() {
    let host = AgentHost::new(AgentLimits::trial(), crate::shared_cache()).unwrap();
    for name in ["tasks", "locks", "membership", "messages", "council"] {
        let others = Grant::ALL.into_iter().filter(|grant| grant.name() != name).collect();
        let error = host.admit(ACTIONS_PROBE, others).map(drop).unwrap_err().to_string();
        assert!(error.contains(&format!("grant `{name}`")), "{error}");
    }
}

#[tokio::test]
async fn check_keeps_tasks_locks_and_decisions_in_memory() {
    for (input, expected) in [
        ("submit echo hi\ncancel $\nwait $ 10", r"\nCancelled 0"),
        (&*["lock a 0\nrelease"; 300].join("\n").leak(), r#""1\ndone\n2\ndone"#),
        ("submit echo hi\nwait $ 10", "not available in this environment"),
        (
            "lock a 0\nlock a 0\nrelease\nheld\nlock a 0\njoin s\nsend b hi\n\
             propose t x k\npropose t x k\npropose u y\ndecisions t 0",
            r#""1\ntaken\ndone\nfalse\n2\ndone\ndone\n1\n1\n2\nx""#,
        ),
    ] {
        let checks = check_agent(ACTIONS_PROBE, input.into()).await.unwrap();
        assert!(checks.iter().all(|check| check.passed), "{checks:?}");
        let work = &checks.iter().find(|check| check.what == "work").unwrap().found;
        assert!(work.contains(expected), "{work}");
    }
}
