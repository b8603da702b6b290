//! Conditional writes of one key: by query parameter (409), or by `If-Match` and `If-None-Match`
//! (412). The headers become transactions that depend only on the request, so that a repeat under
//! an idempotency key is the same request to the ledger.

use std::collections::BTreeSet;

use quorate_types::kv::{
    Compare, Expect, KvOperation, KvRead, KvReadResult, Op, OpResult, OperationResult, Revision,
    Txn,
};
use quorate_types::service::Consistency;

use crate::routes::kv::write_all;
use crate::server::params::Params;
use crate::server::preconditions::{Preconditions, Tags, failed};
use crate::server::{ApiError, Input, only};

/// Revisions in one `If-Match`. Each repeats the value, and all must fit one log entry.
const REVISIONS_MAX: usize = 16;

pub(crate) fn query_condition(params: &Params) -> Result<Option<Expect>, ApiError> {
    let given = [
        (params.flag("absent")? == Some(true)).then_some(Expect::Absent),
        (params.flag("present")? == Some(true)).then_some(Expect::Present),
        params.one("version")?.map(Expect::Version),
        params.one("modified")?.map(Expect::Modified),
    ];
    let mut given = given.into_iter().flatten();
    let (first, second) = (given.next(), given.next());
    if second.is_some() {
        let next = "pass one of absent, present, version, modified, or use POST /v1/kv:txn";
        return Err(ApiError::invalid("more than one condition", next));
    }
    Ok(first)
}

/// Applies `op` if the request's preconditions hold, in the same log entry that evaluates them.
pub(crate) async fn write_if(input: &Input, op: Op) -> Result<OpResult, ApiError> {
    KvOperation::Op(op.clone()).check()?;
    let key = op.path().to_owned();
    let unmet = || failed(&format!("key `{key}`"));
    let alternatives = alternatives(&input.preconditions)?;
    if alternatives.is_empty() || is_excluded_now(input, &key).await? {
        return Err(unmet());
    }
    // At most one alternative holds, and its write gives the key a revision that no other names.
    let txn = |is: Option<Expect>| {
        let compare = is.map(|is| Compare { key: key.clone(), is }).into_iter().collect();
        KvOperation::Txn(Txn { compare, then: vec![op.clone()], otherwise: Vec::new() })
    };
    let operations = alternatives.into_iter().map(txn).collect();
    for result in write_all(input, input.namespace(), operations).await? {
        if let OperationResult::Txn { held: true, results } = result? {
            return only(results);
        }
    }
    Err(unmet())
}

/// The conditions of which one must hold. `None` always holds.
fn alternatives(preconditions: &Preconditions) -> Result<Vec<Option<Expect>>, ApiError> {
    Ok(match (&preconditions.if_match, &preconditions.if_none_match) {
        (None, Some(Tags::Any)) => vec![Some(Expect::Absent)],
        (None, _) => vec![None],
        (Some(Tags::Any), Some(Tags::Any)) => Vec::new(),
        (Some(Tags::Any), _) => vec![Some(Expect::Present)],
        (Some(Tags::List(tags)), _) => {
            let possible = tags.iter().filter(|tag| preconditions.allow_write(Some(tag)));
            let revision =
                |tag: &String| tag.parse().ok().filter(|at: &Revision| at.to_string() == *tag);
            let revisions: BTreeSet<_> = possible.filter_map(revision).collect();
            if revisions.len() > REVISIONS_MAX {
                let detail = format!("If-Match lists more than {REVISIONS_MAX} ETags");
                return Err(ApiError::invalid(detail, "send only the latest ETag"));
            }
            // Descending, so that a revision which a write creates is never tested afterwards.
            revisions.into_iter().rev().map(|at| Some(Expect::Modified(at))).collect()
        }
    })
}

/// Evaluates a list in `If-None-Match`. A read suffices: a key never returns to an old revision, so
/// a tag that is not current now is not current at the write either.
async fn is_excluded_now(input: &Input, key: &str) -> Result<bool, ApiError> {
    let Some(Tags::List(tags)) = &input.preconditions.if_none_match else { return Ok(false) };
    let query = KvRead::Get { namespace: input.namespace(), key: key.to_owned() };
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Get(record, _as_of) = found else { return Err(ApiError::unexpected("Get")) };
    Ok(record.is_some_and(|record| tags.contains(&record.modified.to_string())))
}
