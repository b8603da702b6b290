//! `quorate bench kv`: puts that overwrite a bounded set of temporary keys.

use anyhow::Context as _;
use bytes::Bytes;
use futures::future::try_join_all;
use quorate_client::{ClientError, StreamSession};
use quorate_types::kv::{KvOperation, Op, Value};
use quorate_types::problem::Problem;

use super::Bench;
use crate::load::{Outcome, Sender, stamped_body};

/// The clients use this many partition keys, so that their puts reach all shards.
const PARTITIONS: usize = 16;
/// With 16 partitions, a run has at most 10,000 keys.
const PARTITION_KEYS_MAX: usize = 625;
/// With 16 partitions, a run stores at most 16 MiB, which leaves the users' keys their space.
const PARTITION_BYTES_MAX: usize = 1 << 20;

struct Writer {
    session: StreamSession,
    namespace: String,
    prefix: String,
    keys: usize,
    next: usize,
}

impl Sender for Writer {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        let value = Value(Bytes::copy_from_slice(body.as_bytes()));
        let puts = (self.next..self.next + count).map(|number| {
            let key = format!("{}{}", self.prefix, number % self.keys);
            KvOperation::Op(Op::Put { key, value: value.clone(), lease: None, expect: None })
        });
        let puts = puts.collect();
        self.next += count;
        let results = self.session.kv(&self.namespace, puts).await?.into_iter();
        Ok(results
            .map(|put| put.map_err(|error| ClientError::from(Problem::from(error))))
            .collect())
    }
}

pub(super) async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let sessions = try_join_all(bench.nodes.iter().map(|client| client.connect_stream())).await?;
    let prefixes: Vec<_> = (0..PARTITIONS).map(|part| format!("{}-{part}/", bench.name)).collect();
    let keys = PARTITION_KEYS_MAX.min(PARTITION_BYTES_MAX / bench.plan.body_bytes);
    let writer = |number: usize| Writer {
        session: sessions[number % sessions.len()].clone(),
        namespace: bench.namespace.clone(),
        prefix: prefixes[number % PARTITIONS].clone(),
        keys,
        next: number * keys / bench.clients,
    };
    let mut writers: Vec<_> = (0..bench.clients).map(writer).collect();
    // One put shows whether the token may write.
    writers[0].send(&stamped_body(0), 1).await?.error.map_or(Ok(()), Err)?;

    let target = format!("the keys under `{}-`", bench.name);
    let result = bench.measure("puts", target, async move |run| run.requests(writers).await).await;
    let delete = |prefix| sessions[0].op(&bench.namespace, Op::DeleteRange { prefix });
    let deleted = try_join_all(prefixes.into_iter().map(delete)).await;
    deleted.with_context(|| format!("cannot delete the keys under `{}-`", bench.name))?;
    result
}
