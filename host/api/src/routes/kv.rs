//! `/v1/kv`: the key-value store. Values are raw bodies, and conditions are query parameters.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use quorate_types::http::{KvBatch, KvGetResponse, KvOutcome, KvOutcomes, KvPage, TxnResponse};
use quorate_types::kv::{
    Expect, KvOperation, KvRead, KvReadResult, KvRequest, KvResponse, KvWatch, Op, OperationResult,
    Txn, Value, WatchTarget,
};
use quorate_types::limits::{KV_OPERATIONS_MAX, KV_VALUE_BYTES_MAX};
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Reply, Request, RequestError};

use super::kv_watch;
use crate::server::request_id::{self, RequestIdGuard};
use crate::server::{
    Api, ApiError, ApiResult, Context, DEADLINE_MS_DEFAULT, Params, Segment, Shared, body,
    json_body,
};

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const CONDITIONS: [&str; 4] = ["absent", "present", "version", "modified"];

const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 1000;

pub(crate) fn namespace(params: &Params) -> Result<String, ApiError> {
    Ok(params.one("namespace")?.unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned()))
}

pub(crate) fn limit(params: &Params) -> Result<u32, ApiError> {
    let limit = params.one("limit")?.unwrap_or(LIMIT_DEFAULT);
    if (1..=LIMIT_MAX).contains(&limit) {
        return Ok(limit);
    }
    Err(ApiError::invalid(
        format!("invalid page size {limit}"),
        format!("set limit to 1 to {LIMIT_MAX} and use the cursor for more"),
    ))
}

/// Executes operations exactly once, across internal retries and repeats of an idempotency key.
pub(crate) async fn execute_all(
    api: &Api,
    namespace: String,
    key: Option<&str>,
    operations: Vec<KvOperation>,
    deadline_ms: u64,
) -> Result<KvResponse, ApiError> {
    let id_guard = key.is_none().then(|| api.request_ids.next(&api.ids));
    let own = key.map(|key| request_id::of_key(&namespace, key));
    let nonce = own.or(id_guard.as_ref().map(RequestIdGuard::nonce));
    let request = KvRequest { namespace, request_id: nonce, operations };
    request.check()?;
    let Reply::Kv(replies) = api.request(Request::Kv(vec![request]), deadline_ms).await? else {
        return Err(ApiError::unexpected("Kv"));
    };
    let [answer] =
        <[_; 1]>::try_from(replies).map_err(|_more_or_none| ApiError::unexpected("Kv"))?;
    Ok(answer)
}

pub(crate) async fn execute(
    api: &Api,
    ctx: Context,
    namespace: String,
    key: Option<&str>,
    act: KvOperation,
) -> Result<OperationResult, ApiError> {
    act.check()?;
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let answer = execute_all(api, namespace, key, vec![act], deadline_ms).await?;
    let [outcome] =
        <[_; 1]>::try_from(answer).map_err(|_more_or_none| ApiError::unexpected("Kv"))?;
    Ok(outcome?)
}

/// Performs one read. Also returns whether the result may be stale.
pub(crate) async fn read(
    api: &Api,
    ctx: Context,
    read: KvRead,
    consistency: Consistency,
) -> Result<(KvReadResult, bool), ApiError> {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let request = Request::KvRead(vec![read], consistency);
    let Reply::KvRead(found, stale) = api.request(request, deadline_ms).await? else {
        return Err(ApiError::unexpected("KvFound"));
    };
    let [found] =
        <[_; 1]>::try_from(found).map_err(|_more_or_none| ApiError::unexpected("KvFound"))?;
    Ok((found?, stale))
}

pub(crate) fn key_of(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    headers.get(IDEMPOTENCY_KEY).map_or(Ok(None), |key| {
        key.to_str().map(Some).map_err(|_opaque| {
            ApiError::invalid("the Idempotency-Key is not plain text", "use letters and digits")
        })
    })
}

fn condition(params: &Params) -> Result<Option<Expect>, ApiError> {
    let flag = |name| Ok::<bool, ApiError>(params.one::<bool>(name)?.unwrap_or(false));
    let given = [
        flag("absent")?.then_some(Expect::Absent),
        flag("present")?.then_some(Expect::Present),
        params.one("version")?.map(Expect::Version),
        params.one("modified")?.map(Expect::Modified),
    ];
    let mut given = given.into_iter().flatten();
    let (first, second) = (given.next(), given.next());
    if second.is_some() {
        return Err(ApiError::invalid(
            "more than one condition",
            format!("pass one of {}, or use POST /v1/kv:txn", CONDITIONS.join(", ")),
        ));
    }
    Ok(first)
}

pub(crate) async fn one(
    State(api): State<Shared>,
    Segment(key): Segment<String>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let params = params.only(&["namespace", "consistency"])?;
    let query = KvRead::Get { namespace: namespace(&params)?, key: key.clone() };
    let (found, stale) = read(&api, ctx, query, params.consistency()?).await?;
    let KvReadResult::Get(record, as_of) = found else { return Err(ApiError::unexpected("Get")) };
    let record = record.ok_or_else(|| RequestError::NotFound(format!("key `{key}`")))?;
    Ok(Json(KvGetResponse { record, as_of, stale }).into_response())
}

pub(crate) async fn put(
    State(api): State<Shared>,
    Segment(key): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let known = ["namespace", "lease", "absent", "present", "version", "modified"];
    let params = params.only(&known)?;
    let (lease, expect) = (params.one("lease")?, condition(&params)?);
    let most = u64::try_from(KV_VALUE_BYTES_MAX).unwrap_or(u64::MAX);
    let value = Value(body::read(&headers, body, "the value", most).await?);
    let op = Op::Put { key, value, lease, expect };
    done(&api, ctx, namespace(&params)?, key_of(&headers)?, op).await
}

pub(crate) async fn delete(
    State(api): State<Shared>,
    Segment(key): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
) -> ApiResult {
    let params = params.only(&["namespace", "absent", "present", "version", "modified"])?;
    let op = Op::Delete { key, expect: condition(&params)? };
    done(&api, ctx, namespace(&params)?, key_of(&headers)?, op).await
}

pub(crate) async fn delete_range(
    State(api): State<Shared>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
) -> ApiResult {
    let params = params.only(&["namespace", "prefix"])?;
    let op = Op::DeleteRange { prefix: params.one("prefix")?.unwrap_or_default() };
    done(&api, ctx, namespace(&params)?, key_of(&headers)?, op).await
}

async fn done(api: &Api, ctx: Context, namespace: String, key: Option<&str>, op: Op) -> ApiResult {
    let OperationResult::Op(done) = execute(api, ctx, namespace, key, KvOperation::Op(op)).await?
    else {
        return Err(ApiError::unexpected("Op"));
    };
    Ok(Json(done).into_response())
}

pub(crate) async fn range(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["namespace", "prefix", "limit", "cursor", "consistency"])?;
    let query = KvRead::Range {
        namespace: namespace(&params)?,
        prefix: params.one("prefix")?.unwrap_or_default(),
        cursor: params.one("cursor")?,
        limit: limit(&params)?,
    };
    let (found, stale) = read(&api, ctx, query, params.consistency()?).await?;
    let KvReadResult::Range(page) = found else { return Err(ApiError::unexpected("Range")) };
    Ok(Json(KvPage { page, stale }).into_response())
}

pub(crate) async fn txn(
    State(api): State<Shared>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let txn: Txn = json_body(&api, &headers, body).await?;
    let namespace = namespace(&params)?;
    let done = execute(&api, ctx, namespace, key_of(&headers)?, KvOperation::Txn(txn)).await?;
    let OperationResult::Txn { held, results } = done else {
        return Err(ApiError::unexpected("Txn"));
    };
    Ok(Json(TxnResponse { held, results }).into_response())
}

pub(crate) async fn batch(
    State(api): State<Shared>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let KvBatch { ops } = json_body(&api, &headers, body).await?;
    if !(1..=KV_OPERATIONS_MAX).contains(&ops.len()) {
        return Err(ApiError::invalid(
            format!("invalid batch size: {} operations", ops.len()),
            format!("send 1 to {KV_OPERATIONS_MAX} operations"),
        ));
    }
    let operations = ops.into_iter().map(KvOperation::Op).collect();
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let key = key_of(&headers)?;
    let answer = execute_all(&api, namespace(&params)?, key, operations, deadline_ms).await?;
    let outcome = |one: Result<OperationResult, RequestError>| match one {
        Ok(OperationResult::Op(done)) => Ok(KvOutcome::Done(done)),
        Ok(_other) => Err(ApiError::unexpected("Op")),
        Err(error) => Ok(KvOutcome::Problem(error.into())),
    };
    let results: Result<Vec<KvOutcome>, ApiError> = answer.into_iter().map(outcome).collect();
    Ok(Json(KvOutcomes { results: results? }).into_response())
}

pub(crate) async fn watch(
    State(api): State<Shared>,
    params: Params,
    headers: HeaderMap,
) -> ApiResult {
    let params = params.only(&["namespace", "key", "prefix", "after"])?;
    let subject = match (params.one("key")?, params.one("prefix")?) {
        (Some(key), None) => WatchTarget::Key(key),
        (None, Some(prefix)) => WatchTarget::Prefix(prefix),
        (Some(_), Some(_)) | (None, None) => {
            let next = "pass either ?key= or ?prefix=";
            return Err(ApiError::invalid("ambiguous watch target", next));
        }
    };
    let after = kv_watch::after(&headers, &params)?;
    kv_watch::stream(&api, KvWatch { namespace: namespace(&params)?, subject, after }).await
}
