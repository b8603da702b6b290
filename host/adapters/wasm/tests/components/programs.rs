//! The settings of programs, their streamed output, and the WebAssembly that real ones need.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::Payload;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use quorate_wasm::{AgentFault, AgentHosts, AgentSettings, Grants, Work, WorkKind};

use crate::agents::work;
use crate::guests::text;
use crate::guests::wasi::Probe::{Command, Handler, Module};
use crate::wasi::{Guest, HOST, Node, SHAPES, run_listening};

fn spec(change: impl FnOnce(&mut DeploymentSpec)) -> DeploymentSpec {
    let mut spec = DeploymentSpec::default();
    change(&mut spec);
    spec
}

fn settings(change: impl FnOnce(&mut DeploymentSpec)) -> AgentSettings {
    AgentSettings::of(&spec(change))
}

async fn run(module: &str) -> Result<Payload, AgentFault> {
    let component = HOST.admit(&text(module), Grants::NONE).unwrap();
    component.start(Arc::new(Node::default()), 1).handle(work("")).await
}

#[tokio::test]
async fn every_shape_gets_arguments_and_its_memory_limit() {
    for probe in SHAPES {
        let mut guest = Guest::start(probe, Grants::ALL).with(settings(|spec| {
            spec.args = vec!["--format=json".to_owned(), String::new(), "a b".to_owned()];
            spec.memory_bytes = Some(128 << 20);
        }));
        assert!(guest.answer("args").await.ends_with("|--format=json||a b"));
        assert_eq!(guest.answer("allocate 100").await, "104857600");
        guest.fails("grow", "memory limit of 128 MiB").await;
    }
}

#[tokio::test]
async fn limits_do_not_follow_the_size_of_the_code() {
    let mut module = text(r#"(module (memory 4800) (func (export "_start")))"#);
    // A nameless custom section of 40 MiB.
    module.extend([0, 0x80, 0x80, 0x80, 0x14]);
    module.extend(vec![0; 40 << 20]);
    let hosts = AgentHosts::new(1 << 30, None, None).unwrap();
    let component = hosts.admit(&module, Grants::NONE).unwrap();
    assert!(component.slots_max() > 1_000);

    let refusal = component.check_settings(&DeploymentSpec::default()).unwrap_err();
    assert!(refusal.contains("starts with 300 MiB") && refusal.contains("--memory"), "{refusal}");
    let larger = spec(|spec| spec.memory_bytes = Some(300 << 20));
    assert_eq!(component.check_settings(&larger), Ok(()));
    let instance = component.start(Arc::new(Node::default()), 1);
    let result = instance.with_settings(AgentSettings::of(&larger).into()).handle(work("")).await;
    assert_eq!(result, Ok(Payload::default()));
}

#[tokio::test]
async fn further_statuses_mean_success() {
    let settings = Arc::new(settings(|spec| spec.success_statuses = [1, 75].into()));
    let mut module = Guest::start(Module, Grants::ALL).with(Arc::clone(&settings));
    assert_eq!(module.answer("exit 75").await, "");
    module.fails("exit 2", "exit status 2").await;
    module.fails("panic no status", "no status").await;
    assert_eq!(Guest::start(Command, Grants::ALL).with(settings).answer("exit 1").await, "");
}

#[tokio::test]
async fn module_writes_a_large_result_in_one_call() {
    assert_eq!(Guest::start(Module, Grants::ALL).answer("repeat 9000000").await.len(), 9_000_000);
}

#[tokio::test]
async fn recursion_is_deep_and_bounded() {
    let recursing = |depth: i32| {
        format!(
            r#"(module (func (export "_start") (call $down (i32.const {depth})))
            (func $down (param i32)
              (if (local.get 0) (then (call $down (i32.sub (local.get 0) (i32.const 1)))))))"#
        )
    };
    let endless = run(&recursing(-1)).await.unwrap_err();
    assert!(endless.to_string().contains("call stack exhausted"), "{endless}");
    assert_eq!(run(&recursing(50_000)).await, Ok(Payload::default()));
}

#[tokio::test]
async fn exceptions_are_caught_or_fail_the_attempt() {
    let caught = r#"(module (tag $error (param i32)) (func $fail (throw $error (i32.const 7)))
        (func (export "_start") (local $round i32)
          (loop $again
            (block $caught (result i32) (try_table (catch $error $caught) (call $fail)) unreachable)
            (if (i32.ne (i32.const 7)) (then unreachable))
            (local.tee $round (i32.add (local.get $round) (i32.const 1)))
            (br_if $again (i32.lt_u (i32.const 20000))))))"#;
    assert_eq!(run(caught).await, Ok(Payload::default()));

    let uncaught = run(r#"(module (tag $e) (func (export "_start") (throw $e)))"#).await;
    assert!(
        matches!(&uncaught, Err(AgentFault::Failed(why)) if why.contains("exception")),
        "{uncaught:?}"
    );
}

#[tokio::test]
async fn output_is_early_only_for_a_call_that_opts_in() {
    for (probe, input) in [(Module, "flood 16"), (Command, "flood 16"), (Handler, "stream 1")] {
        for (kind, opts_in, streams) in [
            (WorkKind::Call, true, true),
            (WorkKind::Call, false, false),
            (WorkKind::Task, true, false),
        ] {
            let settings = settings(|spec| spec.stream_output = opts_in);
            let mut guest = Guest::start(probe, Grants::ALL).with(settings);
            let (result, updates) =
                run_listening(&mut guest.instance, Work { kind, ..work(input) }).await;
            assert_eq!(result.unwrap() == Payload::default(), streams, "{probe:?} {kind:?}");
            assert_eq!(updates.is_empty(), !streams);
        }
    }
}

/// The reader reports only when it is asked, as if every other report were lost.
#[tokio::test(start_paused = true)]
async fn stream_stays_near_its_reader() {
    for (probe, input) in [(Module, "flood 64"), (Command, "flood 64"), (Handler, "stream 4")] {
        let position = ReadPosition::default();
        let bursts = Arc::new(Mutex::new(vec![0]));
        let reader = position.clone();
        let counted = Arc::clone(&bursts);
        let listener: Listener = Arc::new(move |update| {
            let AgentUpdate::Part(part) = update else { panic!("{update:?}") };
            let mut bursts = counted.lock();
            *bursts.last_mut().unwrap() += part.len() as u64;
            if part.is_empty() {
                reader.advance_to(bursts.iter().sum());
                bursts.push(0);
            }
            Ok(())
        });

        let mut guest =
            Guest::start(probe, Grants::ALL).with(settings(|it| it.stream_output = true));
        let call = Work { kind: WorkKind::Call, deadline_ms: u64::MAX, ..work(input) };
        guest.instance.execute(call, None, Some(listener), Some(position)).await.unwrap();

        let bursts = bursts.lock();
        assert_eq!(bursts.iter().sum::<u64>() >> 10, 4_096);
        assert!(bursts.iter().all(|bytes| *bytes < 1 << 20), "{probe:?}: {bursts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_response_does_not_wait_for_its_handler() {
    let settings = Arc::new(AgentSettings::default());
    let mut guest = Guest::start(Handler, Grants::ALL).with(Arc::clone(&settings));
    let task = Work { kind: WorkKind::Task, ..work("then panic in time") };
    guest.instance.handle(task).await.expect_err("a task ends with its handler");

    for input in ["then panic too late", "then sleep 3600000"] {
        let call = Work { kind: WorkKind::Call, ..work(input) };
        assert_eq!(guest.instance.handle(call).await, Ok(Payload::Inline("early".into())));
    }

    settings.background_ended().await;
    let log = format!("{:?}", guest.node.lines.lock());
    assert!(
        log.contains("after its response, the agent failed") && log.contains("too late"),
        "{log}"
    );
    assert!(log.contains("after its response, the agent timed out after 600000 ms"), "{log}");
}
