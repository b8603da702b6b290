//! The watch workload, on locks and their guarded keys. A watcher resumes from its last revision on
//! another node when its node fails, and sometimes at random. Some watchers stay away until their
//! revision is compacted; they then list the keys and watch from the list's revision.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::kv::{KvEvent, KvRead, KvReadResult, KvRecord, KvWatch, Revision, WatchTarget};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{NodeService as _, Reply, Request, RequestError};

use super::Api;
use super::locks::LOCKS;
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;

/// The delay before resuming. A stopping node ends watches at once but stays reachable for a while.
const RESUME_DELAY: Duration = Duration::from_millis(10);
const AWAY_MS: u64 = 15_000;
/// How often a watcher checks that its node is still up.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Every watcher catches up within this time after the last change.
pub(crate) const CAUGHT_UP: Duration = Duration::from_secs(3);

pub(super) async fn watch(api: Api, mut rng: Rng, number: u64) {
    let lock = LOCKS[usize::try_from(number % 2).unwrap_or(0)];
    let (subject, name) = if number < 2 {
        (WatchTarget::Prefix(format!("{}/", lock.segment)), lock.segment)
    } else {
        (WatchTarget::Seat(lock.kind, lock.name.to_owned()), lock.name)
    };
    // Some watchers start at the first revision, and others at the current one.
    let mut after = rng.bernoulli(500_000).then(Revision::default);
    if let Some(after) = after {
        record_start(&api, number, name, after);
    } else {
        SimRuntime::sleep(Duration::from_millis(rng.below(20_000))).await;
    }
    loop {
        let Some(endpoint) = api.any(&mut rng) else {
            SimRuntime::sleep(POLL_INTERVAL).await;
            continue;
        };
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let watch = KvWatch { namespace, subject: subject.clone(), after };
        let group = watch.group(endpoint.handle.layout());
        let mut source = endpoint.handle.kv_watch(watch);
        loop {
            match SimRuntime::timeout(POLL_INTERVAL, source.next()).await {
                Ok(Some(Ok(changes))) if api.is_open(&endpoint) => {
                    if after.is_none() {
                        record_start(&api, number, name, changes.seen);
                    }
                    after = Some(changes.seen);
                    let count = u64::try_from(changes.changes.len()).unwrap_or(0);
                    api.world().count(|stats| stats.changes += count);
                    api.world().check(|checkers| checkers.watches.delivered(number, &changes));
                }
                Ok(Some(Err(RequestError::Compacted(_)))) if api.is_open(&endpoint) => {
                    api.world().count(|stats| stats.watches_behind += 1);
                    api.world().check(|checkers| checkers.watches.falls_behind(number, group));
                    let listed = list(&api, &mut rng, &subject, name).await;
                    record_start(&api, number, name, listed);
                    after = Some(listed);
                    break;
                }
                Ok(Some(Err(error))) => {
                    if api.is_open(&endpoint) {
                        expect_transient(&api, &error);
                    }
                    break;
                }
                Ok(Some(Ok(_)) | None) => break,
                Err(_nothing_new) => {
                    if !api.is_open(&endpoint) || rng.bernoulli(100_000) {
                        break;
                    }
                }
            }
        }
        let away = if rng.bernoulli(200_000) { rng.below(AWAY_MS) } else { 0 };
        SimRuntime::sleep(RESUME_DELAY + Duration::from_millis(away).min(api.remaining())).await;
    }
}

/// Lists the subject, retrying until it succeeds. Returns the revision to watch from.
async fn list(api: &Api, rng: &mut Rng, subject: &WatchTarget, name: &str) -> Revision {
    let namespace = NAMESPACE_DEFAULT.to_owned();
    let read = match subject.clone() {
        WatchTarget::Key(prefix) | WatchTarget::Prefix(prefix) => {
            KvRead::Range { namespace, prefix, cursor: None, limit: 100 }
        }
        WatchTarget::Seat(kind, name) => KvRead::Lock { namespace, kind, name },
    };
    loop {
        let request = Request::KvRead(vec![read.clone()], Consistency::Linearizable);
        let answer = api.request_any(rng, "list", request).await;
        let found = match answer {
            Some(Ok(Reply::KvRead(found, _))) => found.into_iter().next(),
            Some(Ok(_) | Err(_)) | None => None,
        };
        let (listed, as_of) = match found {
            Some(Ok(KvReadResult::Range(page))) => {
                let put = |record: KvRecord| (record.modified, KvEvent::Put(record));
                (page.keys.into_iter().map(put).collect(), page.as_of)
            }
            Some(Ok(KvReadResult::Lock(lock, as_of))) => {
                let (kind, name, holder) = (lock.kind, lock.name, lock.holder);
                let since = holder.as_ref().map(|holder| holder.revision);
                let lock = since.map(|since| (since, KvEvent::Seat { kind, name, holder }));
                (Vec::from_iter(lock), as_of)
            }
            Some(Ok(_) | Err(_)) | None => {
                SimRuntime::sleep(POLL_INTERVAL / 10).await;
                continue;
            }
        };
        for (at, what) in &listed {
            api.world().check(|checkers| checkers.watches.listed(name, *at, what));
        }
        return as_of;
    }
}

fn record_start(api: &Api, number: u64, name: &str, after: Revision) {
    api.world().update(|checkers| checkers.watches.started(number, name, after));
}

/// The workload's watches are valid, so only transient errors are allowed.
fn expect_transient(api: &Api, error: &RequestError) {
    if !matches!(error, RequestError::Unavailable(_)) {
        api.world().report(Invariant::Watch, format!("valid watch failed: {error}"));
    }
}
