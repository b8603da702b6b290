//! Tests of agents that run their input as a program.

use std::sync::Arc;

use quorate_wasm::{
    AgentFault, AgentHost, AgentHosts, AgentInstance, AgentLimits, Evaluator, Grants,
};

use crate::agents::{Node, work};
use crate::guests::agent;
use crate::guests::corpus::LOOP;

const GROW: &str = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))";
const ANSWER: &str = "(call $inline (i32.const 400) (i32.const 0))";

fn evaluator(computing_ms_max: u32, handle: &str) -> Vec<u8> {
    let mut component = agent(&[], handle);
    Evaluator { computing_ms_max }.declare(&mut component);
    component
}

fn start(limits: AgentLimits, component: &[u8]) -> AgentInstance {
    let host = AgentHost::new(limits, None).unwrap();
    host.admit(component, Grants::NONE).unwrap().start(Arc::new(Node::default()), 7)
}

#[tokio::test]
async fn endless_loop_is_refused_at_the_declared_limit() {
    for limits in [AgentLimits::hot(), AgentLimits::simulated()] {
        let fault = start(limits, &evaluator(20, LOOP)).handle(work("x")).await.unwrap_err();

        let reason = "the code computed for longer than the limit of 0.02 s";
        assert_eq!(fault, AgentFault::Invalid(reason.to_owned()));
    }
}

#[tokio::test]
async fn trap_is_the_fault_of_the_input() {
    let cases = [
        (format!("{GROW} (unreachable)"), "needed more memory than the limit of 64 MiB"),
        ("(i32.load (i32.const -4))".to_owned(), "the limit of the stack"),
        ("(unreachable)".to_owned(), "crashed its interpreter"),
    ];
    for (handle, expected) in cases {
        let mut agent = start(AgentLimits::hot(), &evaluator(60_000, &handle));
        let fault = agent.handle(work("x")).await.unwrap_err();

        assert!(matches!(&fault, AgentFault::Invalid(why) if why.contains(expected)), "{fault}");
    }
}

#[tokio::test]
async fn shortage_of_the_node_is_retried_even_if_the_program_survives_it() {
    let hosts = AgentHosts::new(16 << 20, None, None).unwrap();
    let survivor = evaluator(60_000, &format!("{GROW} {ANSWER}"));
    let component = hosts.admit(&survivor, Grants::NONE).unwrap();

    let result = component.start(Arc::new(Node::default()), 7).handle(work("x")).await;

    assert_eq!(result, Err(AgentFault::OutOfMemory));
}

#[tokio::test]
async fn no_instance_runs_a_second_input() {
    let mut agent = start(AgentLimits::hot(), &evaluator(60_000, ANSWER));

    agent.handle(work("x")).await.unwrap();
    agent.handle(work("x")).await.unwrap();

    assert_eq!(agent.instantiations(), 2);
}
