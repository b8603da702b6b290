//! The key-value, lease, lock and task requests of a [`StreamSession`](super::StreamSession).

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response kind is unexpected, including kinds added later"
)]

use std::time::Duration;

use quorate_types::kv::{
    KvOperation, KvRead, KvReadResult, KvRecord, KvRequest, KvResponse, LeaseId, LeaseInfo,
    LockInfo, LockKind, LockOp, LockPage, LockStatus, Op, OpResult, OperationResult, RangePage,
    Revision, Txn, Value, partition_key,
};
use quorate_types::limits::{COMMAND_BYTES_MAX, SUBMIT_BATCH_MAX};
use quorate_types::problem::Problem;
use quorate_types::query::Consistency;
use quorate_types::stream_protocol::{ClientFrame, ServerFrame};
use quorate_types::view::Submitted;
use quorate_types::{RequestError, TaskSpec, cbor};

use super::StreamSession;
use crate::error::ClientError;

fn rejected(error: RequestError) -> ClientError {
    Problem::from(error).into()
}

impl StreamSession {
    /// Runs a batch of operations exactly once, even across reconnections. Each has its own result.
    pub async fn kv(
        &self,
        namespace: &str,
        operations: Vec<KvOperation>,
    ) -> Result<KvResponse, ClientError> {
        let request = KvRequest { namespace: namespace.to_owned(), request_id: None, operations };
        request.check().map_err(rejected)?;
        check_size(cbor::length(&request))?;
        match self.send(|header| ClientFrame::Kv { header, request }).await? {
            ServerFrame::Kv(_, response) => response.map_err(rejected),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Runs one operation.
    pub async fn execute(
        &self,
        namespace: &str,
        act: KvOperation,
    ) -> Result<OperationResult, ClientError> {
        act.check().map_err(rejected)?;
        let response = self.kv(namespace, vec![act]).await?;
        match <[_; 1]>::try_from(response) {
            Ok([outcome]) => outcome.map_err(rejected),
            Err(more) => Err(self.unexpected_reply(&more)),
        }
    }

    /// Runs one operation on keys.
    pub async fn op(&self, namespace: &str, op: Op) -> Result<OpResult, ClientError> {
        match self.execute(namespace, KvOperation::Op(op)).await? {
            OperationResult::Op(done) => Ok(done),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Writes a key and returns its new revision and version.
    pub async fn put(
        &self,
        namespace: &str,
        key: &str,
        value: Value,
    ) -> Result<(Revision, u64), ClientError> {
        let op = Op::Put { key: key.to_owned(), value, lease: None, expect: None };
        match self.op(namespace, op).await? {
            OpResult::Put { revision, version } => Ok((revision, version)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Runs a transaction. Returns whether its conditions held, and the executed branch's results.
    pub async fn txn(
        &self,
        namespace: &str,
        txn: Txn,
    ) -> Result<(bool, Vec<OpResult>), ClientError> {
        match self.execute(namespace, KvOperation::Txn(txn)).await? {
            OperationResult::Txn { held, results } => Ok((held, results)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    async fn read(
        &self,
        read: KvRead,
        consistency: Consistency,
    ) -> Result<KvReadResult, ClientError> {
        let reads = vec![read];
        match self.send(|header| ClientFrame::Read { header, reads, consistency }).await? {
            ServerFrame::Read(_, Ok((found, _stale))) => match <[_; 1]>::try_from(found) {
                Ok([found]) => found.map_err(rejected),
                Err(more) => Err(self.unexpected_reply(&more)),
            },
            ServerFrame::Read(_, Err(error)) => Err(rejected(error)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Reads a key. Also returns the revision from which a watch misses no change.
    pub async fn get(
        &self,
        namespace: &str,
        key: &str,
        consistency: Consistency,
    ) -> Result<(Option<KvRecord>, Revision), ClientError> {
        let read = KvRead::Get { namespace: namespace.to_owned(), key: key.to_owned() };
        match self.read(read, consistency).await? {
            KvReadResult::Get(record, as_of) => Ok((record, as_of)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Reads a page of the keys under a prefix. A prefix without `/` spans all shards, which are read
    /// at different times, so its page is not one snapshot.
    pub async fn range(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<String>,
        limit: u32,
        consistency: Consistency,
    ) -> Result<RangePage, ClientError> {
        let (namespace, prefix) = (namespace.to_owned(), prefix.to_owned());
        let read = KvRead::Range { namespace, prefix, cursor, limit };
        match self.read(read, consistency).await? {
            KvReadResult::Range(page) => Ok(page),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Reads a lock or an election. Also returns the revision from which a watch misses no change.
    pub async fn lock_info(
        &self,
        namespace: &str,
        kind: LockKind,
        name: &str,
    ) -> Result<(LockInfo, Revision), ClientError> {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        match self.read(KvRead::Lock { namespace, kind, name }, Consistency::Linearizable).await? {
            KvReadResult::Lock(info, as_of) => Ok((info, as_of)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Reads a page of a namespace's locks or elections.
    pub async fn list_locks(
        &self,
        namespace: &str,
        kind: LockKind,
        cursor: Option<String>,
        limit: u32,
    ) -> Result<LockPage, ClientError> {
        let read = KvRead::Locks { namespace: namespace.to_owned(), kind, cursor, limit };
        match self.read(read, Consistency::Linearizable).await? {
            KvReadResult::Locks(page) => Ok(page),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Creates a lease for the partition key (first segment) of `name`.
    pub async fn grant(
        &self,
        namespace: &str,
        name: &str,
        ttl: Duration,
    ) -> Result<LeaseInfo, ClientError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let act = KvOperation::Grant { segment: partition_key(name).to_owned(), ttl_ms };
        match self.execute(namespace, act).await? {
            OperationResult::Granted(info) => Ok(info),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Lists up to `limit` (at most 1,000) leases in id order. A full page may not be the last.
    pub async fn leases(
        &self,
        namespace: &str,
        after: Option<LeaseId>,
        limit: u32,
    ) -> Result<Vec<LeaseInfo>, ClientError> {
        let read = KvRead::Leases { namespace: namespace.to_owned(), after, limit };
        match self.read(read, Consistency::Linearizable).await? {
            KvReadResult::Leases(leases) => Ok(leases),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Renews a lease and returns its TTL from now. Fails with `NotFound` if the lease has ended.
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<Duration, ClientError> {
        self.keep_alive_with_timeout(self.0.timeout, lease).await
    }

    pub(super) async fn keep_alive_with_timeout(
        &self,
        timeout: Duration,
        lease: LeaseId,
    ) -> Result<Duration, ClientError> {
        match self
            .send_with_timeout(timeout, |header| ClientFrame::KeepAlive { header, lease })
            .await?
        {
            ServerFrame::Renewed(_, ttl) => ttl.map(Duration::from_millis).map_err(rejected),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Ends a lease, which deletes its keys and releases its locks.
    pub async fn revoke(&self, namespace: &str, lease: LeaseId) -> Result<(), ClientError> {
        self.execute(namespace, KvOperation::Revoke(lease)).await?;
        // A stream can bind only a limited number of leases.
        self.notify(ClientFrame::Unbind { lease }).await;
        Ok(())
    }

    /// Binds a lease to the connection, so that it ends when the connection closes for any reason.
    pub async fn bind(&self, namespace: &str, lease: LeaseId) {
        self.notify(ClientFrame::Bind { namespace: namespace.to_owned(), lease }).await;
    }

    /// Runs an operation on a lock or an election.
    pub async fn lock_op(
        &self,
        namespace: &str,
        kind: LockKind,
        name: &str,
        lease: LeaseId,
        act: LockOp,
    ) -> Result<LockStatus, ClientError> {
        let act = KvOperation::Seat { kind, name: name.to_owned(), lease, act };
        match self.execute(namespace, act).await? {
            OperationResult::Seat(status) => Ok(status),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    /// Submits independent tasks, each exactly once, and returns their results in order.
    pub async fn submit(
        &self,
        specs: Vec<TaskSpec>,
    ) -> Result<Vec<Result<Submitted, Box<Problem>>>, ClientError> {
        if specs.len() > SUBMIT_BATCH_MAX {
            let what =
                format!("too many tasks in one request: {}, limit {SUBMIT_BATCH_MAX}", specs.len());
            return Err(rejected(RequestError::Invalid(what)));
        }
        // The limit of a log entry applies to each shard's part, so only the node can check it.
        let specs = specs.into_iter().map(|spec| self.with_idempotency_key(spec)).collect();
        match self.send(|header| ClientFrame::Submit { header, specs }).await? {
            ServerFrame::Submitted(_, Ok(each)) => {
                let to_problem = |one: Result<Submitted, RequestError>| {
                    one.map_err(|error| Box::new(Problem::from(error)))
                };
                Ok(each.into_iter().map(to_problem).collect())
            }
            ServerFrame::Submitted(_, Err(error)) => Err(rejected(error)),
            other => Err(self.unexpected_reply(&other)),
        }
    }

    fn with_idempotency_key(&self, mut spec: TaskSpec) -> TaskSpec {
        spec.idempotency_key.get_or_insert_with(|| self.0.client.new_idempotency_key());
        spec
    }

    pub(super) fn unexpected_reply(&self, response: &impl std::fmt::Debug) -> ClientError {
        let mut what = format!("reply of the wrong kind: {response:?}");
        what.truncate(what.floor_char_boundary(256));
        ClientError::Garbled { url: self.0.url.clone(), what }
    }
}

/// Checks that a request fits in one log command. The node validates each key and value.
fn check_size(bytes: usize) -> Result<(), ClientError> {
    quorate_types::error::check_size("the request", bytes, COMMAND_BYTES_MAX).map_err(rejected)
}
