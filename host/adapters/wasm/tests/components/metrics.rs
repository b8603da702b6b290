//! The interface `quorate:metrics/metrics`.

use std::sync::Arc;

use quorate_types::progress::AgentUpdate;
use quorate_wasm::conformance::check_agent;
use quorate_wasm::{AgentFault, AgentInstance, Grants, Work};

use crate::agents::work;
use crate::guests::reporting_agent;
use crate::guests::wasi::Probe;
use crate::wasi::{HOST, Node, run_listening};

/// The clock of `Node` stands still, so all reports fall into one window of the rate limit.
fn start_without_grants() -> AgentInstance {
    HOST.admit(&reporting_agent(), Grants::NONE).unwrap().start(Arc::new(Node::default()), 7)
}

fn report(name: &str, value: Option<f64>) -> AgentUpdate {
    AgentUpdate::Metrics([(name.to_owned(), value.into())].into())
}

#[tokio::test]
async fn last_report_of_each_work_item_arrives_even_beyond_the_rate_limit() {
    let mut agent = start_without_grants();
    for _call in 0..150 {
        assert_eq!(run_listening(&mut agent, work("queue")).await.1, [report("queue", Some(5.0))]);
    }
    assert_eq!(run_listening(&mut agent, work("q")).await.1, [report("q", None)]);
}

#[tokio::test]
async fn invalid_report_is_a_fault_and_is_not_sent() {
    let mut agent = start_without_grants();
    for (work, fragment) in [
        (work("two words"), "invalid metric name"),
        (work(""), "invalid metric name"),
        (work("x".repeat(100_000)), "1 to 48 letters"),
        (Work { attempt: 2, ..work("queue") }, "`queue` twice"),
        (Work { attempt: 17, ..work("queue") }, "the limit is 16"),
    ] {
        let (result, updates) = run_listening(&mut agent, work).await;
        let Err(AgentFault::Invalid(reason)) = result else { panic!("{fragment}: {result:?}") };
        assert!(reason.contains(fragment) && reason.len() < 300, "{reason}");
        assert_eq!(updates, []);
    }
}

#[tokio::test]
async fn sdk_reports_metrics() {
    let component = HOST.admit(&Probe::Agent.bytes(), Grants::ALL).unwrap();
    let mut agent = component.start(Arc::new(Node::default()), 7);
    let (_result, updates) = run_listening(&mut agent, work("report queue")).await;
    assert_eq!(updates, [report("queue", Some(1.5))]);
}

#[tokio::test]
async fn agent_that_reports_passes_the_checks_without_a_cluster() {
    let checks = check_agent(&reporting_agent(), "queue".into()).await.unwrap();
    let work = checks.iter().find(|check| check.what == "work").unwrap();
    assert_eq!((work.passed, &*work.found), (true, "5 bytes: \"queue\""));
}
