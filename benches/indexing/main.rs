//! Throughput of the code indexer as a component and as native code, each on one core, over a
//! generated corpus. The benchmark first checks that both produce the same bytes.
//!
//! One operation is one byte of the corpus, so the report's M ops/s are MB/s. The component's
//! figure includes the cost of hosting: blob reads by digest, copies into and out of its memory,
//! and time slicing.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod corpus;
mod native;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use code_index_format::{Input, encode_task};
use criterion::Criterion;
use parking_lot::Mutex;
use quorate_benches::{Case, Report, runs_once};
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, Payload, RequestError, TraceId};
use quorate_wasm::{
    AgentEnv, AgentHost, AgentInstance, AgentLimits, Grant, Grants, Work, WorkKind, builtin,
};
use tokio::runtime::{Builder, Runtime};

const SEED: u64 = 11;
/// Files in one task.
const FILES_PER_TASK: usize = 16;

/// Blobs in memory.
#[derive(Default)]
struct Store(Mutex<BTreeMap<Digest, Bytes>>);

impl Store {
    fn put(&self, content: Bytes) -> Digest {
        let digest = Digest::of(&content);
        self.0.lock().insert(digest, content);
        digest
    }

    fn bytes_of(&self, payload: Payload) -> Bytes {
        match payload {
            Payload::Inline(bytes) => bytes,
            Payload::Blob { digest, .. } => self.0.lock()[&digest].clone(),
        }
    }
}

impl AgentEnv for Store {
    fn now_ms(&self) -> u64 {
        0
    }

    fn read_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let found = self.0.lock().get(&digest).cloned();
        Box::pin(
            async move { found.ok_or_else(|| RequestError::NotFound(format!("blob {digest}"))) },
        )
    }

    fn write_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let digest = self.put(content);
        Box::pin(async move { Ok(digest) })
    }
}

/// The component with its blob store and a single-threaded runtime.
struct Component {
    runtime: Runtime,
    store: Arc<Store>,
    agent: AgentInstance,
}

impl Component {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        let host = AgentHost::new(AgentLimits::hot(), None).unwrap();
        let grants = Grants::from_iter([Grant::Blobs]);
        let component = host.admit(builtin::find("code-indexer").unwrap().bytes, grants).unwrap();
        let store = Arc::new(Store::default());
        let agent = component.start(Arc::clone(&store) as Arc<dyn AgentEnv>, SEED);
        Self { runtime, store, agent }
    }

    fn index(&mut self, task: &[u8]) -> Payload {
        let work = Work {
            kind: WorkKind::Call,
            id: "bench".to_owned(),
            attempt: 1,
            capability: "code-index".to_owned(),
            content_type: "application/octet-stream".to_owned(),
            input: Payload::Inline(Bytes::copy_from_slice(task)),
            trace: TraceId(1),
            deadline_ms: 60_000,
        };
        self.runtime.block_on(self.agent.handle(work)).unwrap()
    }
}

fn main() {
    let mut criterion = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(10))
        .configure_from_args();
    let files = corpus::files(SEED, if runs_once() { 256 << 10 } else { 8 << 20 });
    let bytes: usize = files.iter().map(Vec::len).sum();
    let files: Vec<(u32, &[u8])> = (0..).zip(files.iter().map(Vec::as_slice)).collect();
    let tasks: Vec<&[(u32, &[u8])]> = files.chunks(FILES_PER_TASK).collect();

    let mut component = Component::start();
    let encode = |task: &&[(u32, &[u8])]| {
        let put = |content: &[u8]| component.store.put(Bytes::copy_from_slice(content)).0;
        let inputs = task.iter().map(|(id, content)| Input { id: *id, digest: put(content) });
        encode_task(&inputs.collect::<Vec<_>>())
    };
    let encoded: Vec<Vec<u8>> = tasks.iter().map(encode).collect();
    for (task, encoded) in tasks.iter().zip(&encoded) {
        let result = component.index(encoded);
        let same = component.store.bytes_of(result) == native::index(task);
        assert!(same, "component and native index differ");
    }

    let ops = u64::try_from(bytes).unwrap();
    let mut report = Report::new();
    let mut group = report.group(&mut criterion, "code-index");
    report.run(&mut group, "code-index", Case::new("native").with_ops(ops), |iterations| {
        for _ in 0..iterations {
            for task in &tasks {
                black_box(native::index(black_box(task)));
            }
        }
    });
    report.run(&mut group, "code-index", Case::new("component").with_ops(ops), |iterations| {
        for _ in 0..iterations {
            for task in &encoded {
                black_box(component.index(task));
            }
        }
    });
    group.finish();
    assert_eq!(component.agent.instantiations(), 1, "the component was restarted");
    criterion.final_summary();
    report.print();
}
