//! Cost of a call to a Go command, beside a run of the same module on bare wasmtime. Needs `go`.
//!
//! `cargo bench -p quorate-benches --bench command`

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_benches::{Table, percentile, runs_once};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::{Payload, TraceId};
use quorate_wasm::files::{AgentFiles, FileStore};
use quorate_wasm::{AgentEnv, AgentHosts, AgentSettings, Grants, Work, WorkKind};
use wasmtime::{Engine, Linker, Module, Store};
use wasmtime_wasi::p2::pipe::{MemoryInputPipe, MemoryOutputPipe};
use wasmtime_wasi::{I32Exit, WasiCtx};

const INPUT: Bytes = Bytes::from_static(b"hello");

struct EmptyEnv;

impl AgentEnv for EmptyEnv {
    fn now_ms(&self) -> u64 {
        0
    }
}

fn build() -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("upper.go"), include_str!("upper.go")).unwrap();
    let mut go = Command::new("go");
    go.args(["build", "-o", "upper.wasm", "upper.go"]).current_dir(&folder);
    go.envs([("GOOS", "wasip1"), ("GOARCH", "wasm"), ("CGO_ENABLED", "0")]);
    assert!(go.status().expect("`go` is on the PATH").success());
    std::fs::read(folder.path().join("upper.wasm")).unwrap()
}

/// Runs the module with wasmtime's default settings: no limits, no fiber and no preemption.
fn bare(module: &[u8]) -> impl FnMut() -> Payload {
    let engine = Engine::default();
    let mut linker = Linker::new(&engine);
    wasmtime_wasi::p1::add_to_linker_sync(&mut linker, |wasi| wasi).unwrap();
    let pre = linker.instantiate_pre(&Module::new(&engine, module).unwrap()).unwrap();
    move || {
        let (stdin, stdout) = (MemoryInputPipe::new(INPUT), MemoryOutputPipe::new(1 << 10));
        let wasi = WasiCtx::builder().stdin(stdin).stdout(stdout.clone()).build_p1();
        let mut store = Store::new(&engine, wasi);
        let instance = pre.instantiate(&mut store).unwrap();
        let start = instance.get_typed_func::<(), ()>(&mut store, "_start").unwrap();
        let exit = start.call(&mut store, ()).unwrap_err();
        assert!(matches!(exit.downcast_ref(), Some(I32Exit(0))), "{exit}");
        Payload::Inline(stdout.contents())
    }
}

/// Runs the module as a node does, with a `/tmp` that it never uses.
fn hosted(module: &[u8]) -> impl FnMut() -> Payload {
    let component = AgentHosts::new(4 << 30, None, None).unwrap().admit(module, Grants::ALL);
    let folder = tempfile::tempdir().unwrap().keep();
    let spec = DeploymentSpec::default();
    let files = AgentFiles::new(&FileStore::new(folder, 4 << 30), &spec, &BTreeMap::new());
    let settings = Arc::new(AgentSettings::of(&spec).with_files(files));
    let mut agent = component.unwrap().start(Arc::new(EmptyEnv), 1).with_settings(settings);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let work = Work {
        kind: WorkKind::Call,
        id: "1".to_owned(),
        attempt: 1,
        lease: None,
        capability: "upper".to_owned(),
        content_type: "text/plain".to_owned(),
        input: Payload::Inline(INPUT),
        trace: TraceId(1),
        deadline_ms: u64::MAX,
        http: None,
    };
    move || runtime.block_on(agent.handle(work.clone())).unwrap()
}

fn main() {
    let module = build();
    let mut cases: [(_, &mut dyn FnMut() -> Payload, _); 2] = [
        ("bare wasmtime", &mut bare(&module), Vec::new()),
        ("agent", &mut hosted(&module), Vec::new()),
    ];
    for _round in 0..if runs_once() { 3 } else { 2_000 } {
        for (_name, run, latencies) in &mut cases {
            let started = Instant::now();
            let result = run();
            latencies.push(started.elapsed());
            assert_eq!(result, Payload::Inline("HELLO".into()));
        }
    }
    let table = Table::start("command", &["host", "p50 µs", "p99 µs", "× bare"]);
    let mut bare_us = None;
    for (name, _run, mut latencies) in cases {
        latencies.sort_unstable();
        let us = |percent| percentile(&latencies, percent).unwrap().as_secs_f64() * 1e6;
        let ratio = us(50) / *bare_us.get_or_insert(us(50));
        table.row([name.into(), us(50).into(), us(99).into(), ratio.into()]);
    }
}
