//! `quorate kv`: reads, writes, lists and watches keys, and runs transactions and batches.

mod elect;
mod hold;
mod lease;
mod lock;

use std::path::Path;

use quorate_client::ClientError;
use quorate_types::RequestError;
use quorate_types::http::{KvBatch, KvOutcome, KvOutcomes, TxnResponse, key_warning};
use quorate_types::kv::{
    Change, KvEvent, KvOperation, KvRecord, KvWatch, Op, OpResult, OperationResult, Txn, Value,
    WatchTarget,
};
use quorate_types::limits::KV_VALUE_BYTES_MAX;
use quorate_types::problem::Problem;

use super::{Session, consistency, content, or_dash};
use crate::args::kv::KvCommand;
use crate::input;
use crate::output::{Table, notice_lines, quote, raw, warn};

impl Session<'_> {
    pub(super) async fn kv(&self, cmd: &KvCommand) -> anyhow::Result<()> {
        match cmd {
            KvCommand::Get { key, stale } => self.kv_get(key, *stale).await,
            KvCommand::Put { key, value, file, lease, precondition } => {
                let value = content(value.as_deref(), file.as_deref())?;
                check_value(value.len())?;
                warn_of_dots(key);
                let expect = precondition.expect();
                let put =
                    Op::Put { key: key.to_string(), value: Value(value), lease: *lease, expect };
                self.kv_op(put).await
            }
            KvCommand::Del { key, prefix: true, .. } => {
                self.kv_op(Op::DeleteRange { prefix: key.to_string() }).await
            }
            KvCommand::Del { key, prefix: false, precondition } => {
                self.kv_op(Op::Delete { key: key.to_string(), expect: precondition.expect() }).await
            }
            KvCommand::Ls { prefix, limit, cursor, stale } => {
                self.kv_ls(prefix, *limit, cursor.as_deref().map(str::to_owned), *stale).await
            }
            KvCommand::Watch { key, prefix, after } => {
                let subject = if *prefix {
                    WatchTarget::Prefix(key.to_string())
                } else {
                    WatchTarget::Key(key.to_string())
                };
                let namespace = self.global.namespace().to_owned();
                self.kv_watch(KvWatch { namespace, subject, after: *after }).await
            }
            KvCommand::Txn { file } => self.kv_txn(file).await,
            KvCommand::Batch { file } => self.kv_batch(file).await,
            KvCommand::Lease(cmd) => self.lease(cmd).await,
        }
    }

    async fn kv_get(&self, key: &str, stale: bool) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let namespace = self.global.namespace();
        let (found, _as_of) = link.get(namespace, key, consistency(stale)).await?;
        let missing = || Problem::from(RequestError::NotFound(format!("key `{key}`")));
        let record = found.ok_or_else(|| ClientError::from(missing()))?;
        if self.output.is_json() {
            return self.output.item(&record, |_| Table::fields());
        }
        raw(&record.value.0)?;
        notice_lines([String::new(), format!("version {}", record.version)]);
        Ok(())
    }

    async fn kv_op(&self, op: Op) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let miss = miss_warning(&op);
        let done = link.op(self.global.namespace(), op).await?;
        miss.filter(|_miss| is_miss(&done)).into_iter().for_each(warn);
        self.output.item(&done, |done| {
            let mut table = Table::fields();
            op_fields(&mut table, done);
            table
        })
    }

    async fn kv_ls(
        &self,
        prefix: &str,
        limit: u32,
        cursor: Option<String>,
        stale: bool,
    ) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let namespace = self.global.namespace();
        let page = link.range(namespace, prefix, cursor, limit, consistency(stale)).await?;
        self.output.list(&page, &page.keys, |keys| {
            let mut table = Table::new(&["KEY", "VERSION", "MODIFIED", "LEASE", "VALUE"]);
            keys.iter().for_each(|record| table.row(cells(record)));
            if let Some(cursor) = &page.cursor {
                table.note(format!("more: --cursor {}", quote(cursor)));
            }
            table
        })?;
        if self.output.is_json() {
            self.output.more(page.cursor.as_deref());
        }
        Ok(())
    }

    async fn kv_watch(&self, watch: KvWatch) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut changes = link.watch(watch).await?;
        while let Some(change) = changes.next().await {
            self.output.follow(&change?, line)?;
        }
        Ok(())
    }

    async fn kv_txn(&self, file: &Path) -> anyhow::Result<()> {
        let txn: Txn = input::json(file, "transaction")?.map_err(anyhow::Error::msg)?;
        txn.then.iter().chain(&txn.otherwise).for_each(warn_of_new_key);
        let link = self.client.connect_stream().await?;
        let OperationResult::Txn { held, results } =
            link.execute(self.global.namespace(), KvOperation::Txn(txn)).await?
        else {
            anyhow::bail!("unexpected response type from the node");
        };
        self.output.item(&TxnResponse { held, results }, |done| {
            let mut table = Table::fields();
            table.field("succeeded", done.held);
            done.results.iter().for_each(|result| op_fields(&mut table, result));
            table
        })
    }
}

impl Session<'_> {
    async fn kv_batch(&self, file: &Path) -> anyhow::Result<()> {
        let KvBatch { ops } = input::json(file, "batch")?.map_err(anyhow::Error::msg)?;
        ops.iter().for_each(warn_of_new_key);
        let misses: Vec<_> = ops.iter().map(miss_warning).collect();
        let link = self.client.connect_stream().await?;
        let operations = ops.into_iter().map(KvOperation::Op).collect();
        let response = link.kv(self.global.namespace(), operations).await?;
        let results = response.into_iter().map(outcome).collect::<anyhow::Result<_>>()?;
        let done = KvOutcomes { results };
        for (miss, result) in misses.into_iter().zip(&done.results) {
            if matches!(result, KvOutcome::Done(done) if is_miss(done)) {
                miss.into_iter().for_each(warn);
            }
        }
        self.output.list(&done, &done.results, |results| {
            let mut table = Table::fields();
            for result in results {
                match result {
                    KvOutcome::Done(done) => op_fields(&mut table, done),
                    KvOutcome::Problem(problem) => table.field("error", &problem.detail),
                }
            }
            table
        })?;
        let total = done.results.len();
        let failed = done.results.into_iter().filter_map(|result| match result {
            KvOutcome::Problem(problem) => Some(problem),
            KvOutcome::Done(_) => None,
        });
        let failed: Vec<Problem> = failed.collect();
        let count = failed.len();
        let Some(first) = failed.into_iter().next() else { return Ok(()) };
        let message = format!("{count} of {total} operations failed");
        Err(anyhow::Error::from(ClientError::from(first)).context(message))
    }
}

/// Whether a key was probably meant to name several keys.
pub(super) fn is_pattern(key: &str) -> bool {
    key.contains(['*', '?']) || key.ends_with('/')
}

const fn is_miss(done: &OpResult) -> bool {
    matches!(done, OpResult::Deleted { count: 0, .. })
}

/// The warning for a delete, in case it finds no key.
fn miss_warning(op: &Op) -> Option<String> {
    let key = op.path();
    let (cause, has_hint) = match op {
        Op::Delete { .. } => (format!("key `{key}` does not exist"), is_pattern(key)),
        Op::DeleteRange { .. } => (format!("no key starts with `{key}`"), key.contains(['*', '?'])),
        Op::Get { .. } | Op::Put { .. } => return None,
    };
    let hint = "; patterns are not expanded, so name a prefix: quorate kv del PREFIX --prefix";
    Some(format!("nothing was deleted: {cause}{}", if has_hint { hint } else { "" }))
}

fn warn_of_dots(key: &str) {
    key_warning(key).into_iter().for_each(warn);
}

fn warn_of_new_key(op: &Op) {
    if let Op::Put { key, .. } = op {
        warn_of_dots(key);
    }
}

fn outcome(result: Result<OperationResult, RequestError>) -> anyhow::Result<KvOutcome> {
    match result {
        Ok(OperationResult::Op(done)) => Ok(KvOutcome::Done(done)),
        Err(error) => Ok(KvOutcome::Problem(error.into())),
        Ok(
            OperationResult::Txn { .. }
            | OperationResult::Granted(_)
            | OperationResult::Revoked
            | OperationResult::Seat(_),
        ) => {
            anyhow::bail!("unexpected response type from the node")
        }
    }
}

fn check_value(bytes: usize) -> anyhow::Result<()> {
    if bytes <= KV_VALUE_BYTES_MAX {
        return Ok(());
    }
    let to_u64 = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let (got, limit) = (to_u64(bytes), to_u64(KV_VALUE_BYTES_MAX));
    let error = RequestError::TooLarge { what: "the value".to_owned(), got, limit };
    Err(ClientError::from(Problem::from(error)).into())
}

fn op_fields(table: &mut Table, done: &OpResult) {
    match done {
        OpResult::Got(None) => table.field("found", "no"),
        OpResult::Got(Some(record)) => table.field(&record.key, value_text(&record.value)),
        OpResult::Put { version, .. } => table.field("version", version),
        OpResult::Deleted { count, .. } => table.field("deleted", count),
    }
}

fn cells(record: &KvRecord) -> [String; 5] {
    [
        record.key.to_string(),
        record.version.to_string(),
        record.modified.to_string(),
        or_dash(record.lease.as_ref()),
        value_text(&record.value),
    ]
}

pub(super) fn value_text(value: &Value) -> String {
    /// Longer values are shown as their size.
    const LINE_MAX: usize = 120;
    match std::str::from_utf8(&value.0) {
        Ok(text) if text.len() <= LINE_MAX && !text.contains(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => format!("{} B", value.0.len()),
    }
}

fn line(change: &Change) -> String {
    let text = match &change.what {
        KvEvent::Put(record) => {
            format!("put {} (version {}) {}", record.key, record.version, value_text(&record.value))
        }
        KvEvent::Deleted { key, expired: true } => format!("expired {key}"),
        KvEvent::Deleted { key, expired: false } => format!("deleted {key}"),
        KvEvent::Seat { kind, name, .. } => format!("{kind} {name}"),
    };
    format!("{} {text}", change.revision)
}
