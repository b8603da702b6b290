//! WebAssembly's newer proposals: agents may use WasmGC within their limits, and WASI 0.3 is refused.

use std::sync::Arc;

use quorate_types::Payload;
use quorate_types::deployment::DeploymentSpec;
use quorate_wasm::{
    AdmitError, AgentComponent, AgentFault, AgentHost, AgentHosts, AgentInstance, AgentLimits,
    AgentSettings, Grants, PolicyHost, PolicyLimits, Work,
};

use crate::agents::work;
use crate::guests::{PolicyGuest, text};
use crate::wasi::{HOST, Node};

/// `$keep` adds blocks of 64 KiB to a list, and `$discard` allocates them as garbage. `$expect` traps
/// unless the list has so many intact blocks.
const HEAP: &str = r"
    (type $bytes (array (mut i8)))
    (type $link (struct (field (ref $bytes)) (field (ref null $link))))
    (type $allocator (func (result (ref $bytes))))
    (global $list (mut (ref null $link)) (ref.null $link))
    (elem declare func $block)

    (func $block (type $allocator) (array.new $bytes (i32.const 7) (i32.const 65536)))

    (func $keep (param $blocks i32)
      (loop $more
        (global.set $list
          (struct.new $link (call_ref $allocator (ref.func $block)) (global.get $list)))
        (br_if $more (local.tee $blocks (i32.sub (local.get $blocks) (i32.const 1))))))

    (func $discard (param $blocks i32)
      (loop $more
        (drop (call $block))
        (br_if $more (local.tee $blocks (i32.sub (local.get $blocks) (i32.const 1))))))

    (func $expect (param $blocks i32) (local $at (ref null $link))
      (local.set $at (global.get $list))
      (loop $more
        (array.get_u $bytes (struct.get $link 0 (local.get $at)) (i32.const 65535))
        (if (i32.ne (i32.const 7)) (then unreachable))
        (local.set $at (struct.get $link 1 (local.get $at)))
        (br_if $more (local.tee $blocks (i32.sub (local.get $blocks) (i32.const 1))))))";

const ENDLESS_LIST: &str = "(call $keep (i32.const -1))";
const MIB_OF_LIST: &str = "(call $keep (i32.const 16)) (call $expect (i32.const 16))";

/// A preview 1 command with `pages` of linear memory.
fn module(pages: u32, main: &str) -> Vec<u8> {
    text(&format!(r#"(module (memory {pages}) {HEAP} (func (export "_start") {main}))"#))
}

/// A `wasi:cli` command with further `definitions`. It runs `start` when it is instantiated.
fn component(definitions: &str, start: &str, main: &str) -> Vec<u8> {
    text(&format!(
        r#"(component
          (core module $code {HEAP}
            (func $start {start})
            (start $start)
            (func (export "run") (result i32) {main} (i32.const 0))
            (func (export "callback") (param i32 i32 i32) (result i32) (i32.const 0)))
          (core instance $core (instantiate $code))
          (func $run (result (result)) (canon lift (core func $core "run")))
          (instance $cli (export "run" (func $run)))
          (export "wasi:cli/run@0.2.0" (instance $cli))
          {definitions})"#
    ))
}

fn start(agent: &Arc<AgentComponent>, memory_mib: u64) -> AgentInstance {
    let mut spec = DeploymentSpec::default();
    spec.memory_bytes = Some(memory_mib << 20);
    agent.start(Arc::new(Node::default()), 1).with_settings(AgentSettings::of(&spec).into())
}

async fn run(wasm: &[u8], memory_mib: u64) -> Result<Payload, AgentFault> {
    let agent = HOST.admit(wasm, Grants::NONE).unwrap();
    start(&agent, memory_mib).handle(work("")).await
}

#[track_caller]
fn assert_reached_limit(outcome: Result<Payload, AgentFault>, mib: u64) {
    let message = outcome.unwrap_err().to_string();
    let limit = format!("memory limit of {mib} MiB (see `--memory`)");
    assert!(message.contains("GC heap") && message.contains(&limit), "{message}");
}

#[tokio::test]
async fn garbage_is_collected_and_live_objects_survive() {
    // 64 MiB of garbage pass through 4 MiB.
    let main = "(call $keep (i32.const 4))
        (call $discard (i32.const 1024))
        (call $expect (i32.const 4))";

    assert_eq!(run(&module(1, main), 4).await, Ok(Payload::default()));
    assert_eq!(run(&component("", "", main), 4).await, Ok(Payload::default()));
}

#[tokio::test]
async fn endless_allocation_stops_at_the_memory_limit() {
    assert_reached_limit(run(&module(1, ENDLESS_LIST), 4).await, 4);
    assert_reached_limit(run(&component("", "", ENDLESS_LIST), 4).await, 4);

    let gibibyte = "(drop (array.new_default $bytes (i32.const 0x40000000)))";
    assert_reached_limit(run(&module(1, gibibyte), 4).await, 4);
}

#[tokio::test]
async fn heap_and_linear_memory_share_one_limit() {
    assert_eq!(run(&module(1, MIB_OF_LIST), 8).await, Ok(Payload::default()));

    let with_seven_mib = module(7 * 16, MIB_OF_LIST);
    assert_reached_limit(run(&with_seven_mib, 8).await, 8);
}

#[tokio::test]
async fn heap_draws_on_the_budget_of_the_node_and_returns_to_it() {
    let hosts = AgentHosts::for_slots(1, 8 << 20, None, None).unwrap();
    let greedy = hosts.admit(&module(1, ENDLESS_LIST), Grants::NONE).unwrap();
    let modest = hosts.admit(&module(1, MIB_OF_LIST), Grants::NONE).unwrap();

    assert_eq!(start(&greedy, 64).handle(work("")).await, Err(AgentFault::OutOfMemory));

    // Together, these exceed both the budget and the heaps of the pool.
    for _run in 0..=AgentLimits::hot().for_slots(1).shape.instances_max {
        assert_eq!(start(&modest, 64).handle(work("")).await, Ok(Payload::default()));
    }
}

#[tokio::test]
async fn loop_that_makes_garbage_is_interrupted() {
    let endless = module(1, "(loop $again (call $discard (i32.const 1)) (br $again))");

    for limits in [AgentLimits::hot(), AgentLimits::simulated()] {
        let host = AgentHost::new(limits.for_slots(1), None).unwrap();
        let agent = host.admit(&endless, Grants::NONE).unwrap();
        let outcome = start(&agent, 4).handle(Work { deadline_ms: 20, ..work("") }).await;
        assert_eq!(outcome, Err(AgentFault::Deadline(20)));
    }
}

#[tokio::test]
async fn admission_outlasts_collections_but_not_endless_allocation() {
    // Fuel bounds this host's trials, so a busy machine cannot end one.
    let limits = AgentLimits { memory_bytes_default: 8 << 20, ..AgentLimits::simulated() };
    let host = AgentHost::new(limits.for_slots(1), None).unwrap();

    let prepared = component("", MIB_OF_LIST, "(call $expect (i32.const 16))");
    let agent = host.admit(&prepared, Grants::NONE).unwrap();
    assert_eq!(start(&agent, 8).handle(work("")).await, Ok(Payload::default()));

    let error = host.admit(&component("", ENDLESS_LIST, ""), Grants::NONE).err().unwrap();
    assert!(matches!(error, AdmitError::TrialFailed { .. }), "{error:?}");
    assert!(error.to_string().contains("memory limit of 8 MiB"), "{error}");
}

#[test]
fn policy_may_not_use_wasm_gc() {
    let host = PolicyHost::new(PolicyLimits::simulated(), None).unwrap();

    for definition in ["(type (struct))", "(type $f (func)) (func (param (ref $f)))"] {
        let policy = PolicyGuest::named("collector").extra(definition).component();
        let error = host.admit(&policy).err().unwrap();
        assert!(error.to_string().contains("only agents may use WasmGC"), "{error}");
    }
}

#[test]
fn wasi_0_3_is_refused_with_the_way_to_0_2() {
    let async_lift = r#"(type $later (func async))
        (func (type $later)
          (canon lift (core func $core "run") async (callback (core func $core "callback"))))"#;

    for definitions in [
        r#"(import "wasi:clocks/monotonic-clock@0.3.0" (instance))"#,
        r#"(export "wasi:http/handler@0.3.0-rc-2026-03-15" (instance $cli))"#,
        async_lift,
        "(type (stream u8))",
        "(type (instance (type (future string))))",
        "(core func (canon waitable-set.new))",
    ] {
        let error = HOST.admit(&component(definitions, "", ""), Grants::ALL).err().unwrap();
        assert!(matches!(error, AdmitError::WasiTooNew { .. }), "{definitions}: {error:?}");
        assert!(error.to_string().contains("build it for WASI 0.2 (`wasm32-wasip2`"), "{error}");
    }
}
