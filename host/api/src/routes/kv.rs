//! `/v1/kv`: the key-value store. Values are raw bodies, and a key's ETag is its last revision.

pub(super) mod gossip;
pub(super) mod kv_conditions;
pub(super) mod kv_watch;
pub(super) mod leases;
pub(super) mod locks;

use quorate_types::http::{
    KvBatch, KvGetResponse, KvOutcome, KvOutcomes, KvPage, TxnResponse, key_warning,
};
use quorate_types::kv::{
    KvOperation, KvRead, KvReadResult, KvRequest, KvResponse, Op, OpResult, OperationResult,
    RequestId, Txn, Value,
};
use quorate_types::limits::{KV_OPERATIONS_MAX, KV_VALUE_BYTES_MAX};
use quorate_types::service::{TypedRequest, op};
use quorate_types::{Request, RequestError, ShardLayout};

use self::kv_conditions::query_condition;
use super::blobs::screen_keys;
use crate::server::answer::{Json, Tagged};
use crate::server::preconditions::Conditional;
use crate::server::request_id::RequestIdGuard;
use crate::server::{Api, ApiError, ApiResult, Input, only, sequence};

type Changed = Tagged<Json<OpResult>>;

/// Executes operations exactly once across internal retries, under `given_id` or under a new id.
pub(crate) async fn execute<F: Future<Output = ApiResult<Vec<KvResponse>>>>(
    api: &Api,
    namespace: String,
    given_id: Option<RequestId>,
    operations: Vec<KvOperation>,
    send: impl FnOnce(TypedRequest<Vec<KvResponse>>) -> F,
) -> Result<KvResponse, ApiError> {
    let id_guard = given_id.is_none().then(|| api.request_ids.next(&api.ids));
    let request_id = given_id.or(id_guard.as_ref().map(RequestIdGuard::nonce));
    let request = KvRequest { namespace, request_id, operations };
    request.check()?;
    only(send(op::kv(vec![request])).await?)
}

/// Executes operations at most once per idempotency key or sequence number.
pub(crate) async fn write_all(
    input: &Input,
    namespace: String,
    operations: Vec<KvOperation>,
) -> Result<KvResponse, ApiError> {
    if let Some(audit) = input.audit_line() {
        audit.note_deletions(&operations);
        audit.write_intent();
    }

    let numbered = sequence::request_id(input, &namespace)?;
    let identity = input.identity(&input.key_scope(), &operations);
    // A shard sees only its own operations, and reports a reused key in each of their results. That
    // saves the claim's log entry when one operation goes to the only shard.
    let needs_claim = operations.len() > 1 || input.api.node.layout() != ShardLayout::ONE;
    if let Some(identity) = identity.filter(|_identity| needs_claim) {
        input.claim(identity).await?;
    }
    let given_id = identity.map(|identity| identity.request_id()).or(numbered);
    let send = |request: TypedRequest<Vec<KvResponse>>| async move {
        if let Request::Kv(requests) = &request.request {
            screen_keys(&input.api, &input.access, requests, input.deadline()).await?;
        }
        input.request(request).await
    };
    let response = execute(&input.api, namespace, given_id, operations, send).await?;

    if let Some(audit) = input.audit_line() {
        audit.note_results(&response);
    }
    Ok(response)
}

pub(crate) async fn write(
    input: &Input,
    operation: KvOperation,
) -> Result<OperationResult, ApiError> {
    operation.check()?;
    Ok(only(write_all(input, input.namespace(), vec![operation]).await?)??)
}

fn warn_of_keys<'a>(input: &Input, ops: impl IntoIterator<Item = &'a Op>) {
    let puts = ops.into_iter().filter(|op| matches!(op, Op::Put { .. }));
    puts.filter_map(|op| key_warning(op.path())).for_each(|warning| input.warn(warning));
}

pub(crate) async fn one(input: &Input) -> ApiResult<Conditional<Json<KvGetResponse>>> {
    let query = KvRead::Get { namespace: input.namespace(), key: input.segment.clone() };
    let (found, stale) = input.read_kv(query, input.params.consistency()?).await?;
    let KvReadResult::Get(record, as_of) = found else { return Err(ApiError::unexpected("Get")) };
    let what = format!("key `{}`", input.segment);
    let Some(record) = record else { return Err(RequestError::NotFound(what).into()) };
    let tag = record.modified.to_string();
    input.preconditions.read(&what, tag, Json(KvGetResponse { record, as_of, stale }))
}

pub(crate) async fn put(input: &Input) -> ApiResult<Changed> {
    let (lease, expect) = (input.params.one("lease")?, query_condition(&input.params)?);
    let most = u64::try_from(KV_VALUE_BYTES_MAX).unwrap_or(u64::MAX);
    let value = Value(input.bytes("the value", most).await?);
    change(input, Op::Put { key: input.segment.clone(), value, lease, expect }).await
}

pub(crate) async fn delete(input: &Input) -> ApiResult<Changed> {
    let expect = query_condition(&input.params)?;
    change(input, Op::Delete { key: input.segment.clone(), expect }).await
}

pub(crate) async fn delete_range(input: &Input) -> ApiResult<Changed> {
    change(input, Op::DeleteRange { prefix: input.params.one("prefix")?.unwrap_or_default() }).await
}

async fn change(input: &Input, op: Op) -> ApiResult<Changed> {
    warn_of_keys(input, [&op]);
    let done = if input.preconditions.is_empty() {
        let done = write(input, KvOperation::Op(op)).await?;
        let OperationResult::Op(done) = done else { return Err(ApiError::unexpected("Op")) };
        done
    } else {
        kv_conditions::write_if(input, op).await?
    };
    let tag =
        if let OpResult::Put { revision, .. } = &done { Some(revision.to_string()) } else { None };
    Ok(Tagged { tag, answer: Json(done) })
}

pub(crate) async fn range(input: &Input) -> ApiResult<Json<KvPage>> {
    let query = KvRead::Range {
        namespace: input.namespace(),
        prefix: input.params.one("prefix")?.unwrap_or_default(),
        cursor: input.params.one("cursor")?,
        limit: input.params.page_size()?,
    };
    let (found, stale) = input.read_kv(query, input.params.consistency()?).await?;
    let KvReadResult::Range(page) = found else { return Err(ApiError::unexpected("Range")) };
    Ok(Json(KvPage { page, stale }))
}

pub(crate) async fn txn(input: &Input, txn: Txn) -> ApiResult<Json<TxnResponse>> {
    warn_of_keys(input, txn.then.iter().chain(&txn.otherwise));
    let OperationResult::Txn { held, results } = write(input, KvOperation::Txn(txn)).await? else {
        return Err(ApiError::unexpected("Txn"));
    };
    Ok(Json(TxnResponse { held, results }))
}

pub(crate) async fn batch(input: &Input, KvBatch { ops }: KvBatch) -> ApiResult<Json<KvOutcomes>> {
    if !(1..=KV_OPERATIONS_MAX).contains(&ops.len()) {
        return Err(ApiError::invalid(
            format!("invalid batch size: {} operations", ops.len()),
            format!("send 1 to {KV_OPERATIONS_MAX} operations"),
        ));
    }
    warn_of_keys(input, &ops);
    let operations = ops.into_iter().map(KvOperation::Op).collect();
    let answer = write_all(input, input.namespace(), operations).await?;
    let outcome = |one: Result<OperationResult, RequestError>| match one {
        Ok(OperationResult::Op(done)) => Ok(KvOutcome::Done(done)),
        Ok(_other) => Err(ApiError::unexpected("Op")),
        Err(error) => Ok(KvOutcome::Problem(error.into())),
    };
    let results: Result<Vec<KvOutcome>, ApiError> = answer.into_iter().map(outcome).collect();
    Ok(Json(KvOutcomes { results: results? }))
}
