//! `/v1/gossip`: gossip keys. Every handler runs on this node alone, so none needs a quorum.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::error::check_size;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten, VALUE_BYTES_MAX};
use quorate_types::http::{GossipBatch, GossipOutcome, GossipOutcomes, key_warning};
use quorate_types::kv::key::check_key;
use quorate_types::limits::KEY_BYTES_MAX;
use quorate_types::service::GossipResults;
use quorate_types::{RequestError, parse};

use crate::server::answer::Json;
use crate::server::sse::{EventData, Events, Item, SseSource, sse};
use crate::server::{ApiError, ApiResult, Input, Shared, only};

pub(crate) async fn one(input: &Input) -> ApiResult<Json<GossipEntry>> {
    let found = input.api.node.gossip()?.get(&input.namespace(), &input.segment)?;
    let missing = || RequestError::NotFound(format!("gossip key `{}`", input.segment));
    Ok(Json(found.ok_or_else(missing)?))
}

pub(crate) async fn put(input: &Input) -> ApiResult<Json<GossipWritten>> {
    check_key(&input.segment)?;
    let ttl_ms = input.params.text("ttl_ms").map(parse::millis).transpose().map_err(|error| {
        let detail = format!("the query parameter `ttl_ms` is invalid: {error}");
        ApiError::invalid(detail, "pass a number of milliseconds, or a duration such as 30s")
    })?;
    let lww = input.params.flag("lww")?.unwrap_or(false);
    let value = input.bytes("the value", VALUE_BYTES_MAX as u64).await?;
    let mut write = GossipWrite::put(input.segment.clone(), value);
    (write.lww, write.ttl_ms) = (lww, ttl_ms);
    write_one(input, write)
}

pub(crate) async fn delete(input: &Input) -> ApiResult<Json<GossipWritten>> {
    write_one(input, GossipWrite::delete(input.segment.clone()))
}

fn write_one(input: &Input, mut write: GossipWrite) -> ApiResult<Json<GossipWritten>> {
    write.clock = input.params.one("clock")?;
    Ok(Json(only(write_all(input, vec![write])?)??))
}

fn write_all(input: &Input, writes: Vec<GossipWrite>) -> Result<GossipResults, ApiError> {
    let puts = writes.iter().filter(|write| !write.delete);
    puts.filter_map(|write| key_warning(&write.key)).for_each(|warning| input.warn(warning));
    let identity = input.identity(&input.key_scope(), &writes);

    if let Some(audit) = input.audit_line() {
        let deletes = writes.iter().filter(|write| write.delete);
        deletes.for_each(|write| audit.note_deletion("key", &write.key));
        audit.write_intent();
    }
    let results = input.api.node.gossip()?.write(&input.namespace(), writes, identity)?;
    if let Some(audit) = input.audit_line()
        && let Some(error) = results.iter().find_map(|result| result.as_ref().err())
    {
        audit.fail(error.clone());
    }
    Ok(results)
}

pub(crate) async fn batch(
    input: &Input,
    GossipBatch { writes }: GossipBatch,
) -> ApiResult<Json<GossipOutcomes>> {
    let results = write_all(input, writes)?.into_iter().map(|result| match result {
        Ok(written) => GossipOutcome::Done(written),
        Err(error) => GossipOutcome::Problem(Box::new(error.into())),
    });
    Ok(Json(GossipOutcomes { results: results.collect() }))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<GossipPage>> {
    let (prefix, cursor) = (input.params.text("prefix"), input.params.text("cursor"));
    let limit = input.params.page_size()? as usize;
    let keys = input.api.node.gossip()?;
    let page = keys.list(&input.namespace(), prefix.unwrap_or_default(), cursor, limit)?;
    Ok(Json(page))
}

pub(crate) async fn watch(input: &Input) -> ApiResult<Events<GossipEntry>> {
    if input.after::<String>()?.is_some() {
        return Err(ApiError::invalid(
            "gossip keys have no history, so a watch cannot resume at a Last-Event-ID",
            "pass initial=true to get the current state of every key first",
        ));
    }
    let prefix = input.params.text("prefix").unwrap_or_default();
    check_size("the prefix", prefix.len(), KEY_BYTES_MAX)?;
    let initial = input.params.flag("initial")?.unwrap_or(false);
    let (keys, namespace) = (input.api.node.gossip()?, input.namespace());
    let feed = SseSource::open(&input.api, false, |_node| keys.watch(&namespace, prefix, initial));
    let feed = feed.await?;
    let watch = Watch { feed, api: Arc::clone(&input.api), namespace };
    Ok(sse(futures::stream::unfold(Some(watch), step)))
}

impl EventData for GossipEntry {
    const NAMES: &'static [&'static str] = &["put", "deleted"];

    fn name(&self) -> &'static str {
        if self.values.is_empty() { "deleted" } else { "put" }
    }
}

struct Watch {
    feed: SseSource<GossipEntry>,
    api: Shared,
    namespace: String,
}

/// Waits until a new restriction takes the namespace from this node, which then gets no more keys.
async fn refusal(api: &Shared, namespace: &str) -> RequestError {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let read = api.node.gossip().and_then(|keys| keys.get(namespace, "any"));
        if let Err(error @ RequestError::Denied(_)) = read {
            return error;
        }
    }
}

async fn step(watch: Option<Watch>) -> Option<(Item<GossipEntry>, Option<Watch>)> {
    let mut watch = watch?;
    let next = tokio::select! {
        next = watch.feed.next() => next?,
        error = refusal(&watch.api, &watch.namespace) => Err(error),
    };
    Some(match next {
        Ok(entry) => (Ok((None, entry)), Some(watch)),
        Err(error) => (Err(error.into()), None),
    })
}
