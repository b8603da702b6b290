//! Applies a client's write to an entry, within the limits.

use std::time::Duration;

use quorate_types::gossip::{
    CLOCK_LEAD_MAX, CLOCK_WRITERS_MAX, Clock, Dot, GossipWrite, SIBLINGS_BYTES_MAX, SIBLINGS_MAX,
    Writer,
};
use quorate_types::{RequestError, Time};

use crate::config::GossipConfig;
use crate::entry::{Entry, Sibling};
use crate::store::{Usage, is_receipt};

/// The most by which an unknown writer's start may be ahead of this node's wall clock: a year.
const BOOT_LEAD_MS_MAX: u64 = 365 * 86_400_000;

/// Random bits of a boot id, which follow the wall clock in milliseconds.
pub(crate) const BOOT_RANDOM_BITS: u32 = 22;

/// Returns the entry after `write`, which is the write `dot`. `wall` orders last-writer-wins puts.
pub(crate) fn applied(old: &Entry, write: &GossipWrite, dot: Dot, now: Time, wall: Time) -> Entry {
    let expires = write.ttl_ms.map(|ms| now + Duration::from_millis(ms));
    let lww = write.lww.then_some(wall);
    let new = write.value.as_ref().map(|value| {
        // The request's buffer may be far larger than the value.
        Sibling { dot, value: bytes::Bytes::copy_from_slice(&value.0), lww, expires }
    });
    let replaces_all = write.lww || write.clock.is_none();
    let is_repeated = |old: &Sibling| {
        let is_outlived = expires.is_none_or(|new| old.expires.is_some_and(|old| old <= new));
        old.lww.is_none() && is_outlived && new.as_ref().is_some_and(|new| new.value == old.value)
    };
    let survives = |old: &&Sibling| {
        let was_read = write.clock.as_ref().is_some_and(|clock| clock.covers(old.dot));
        !replaces_all && !was_read && old.is_live(now) && !is_repeated(old)
    };
    let mut siblings: Vec<Sibling> = old.siblings.iter().filter(survives).cloned().collect();
    if let Some(new) = new {
        siblings.reserve_exact(1);
        siblings.insert(siblings.partition_point(|old| old.dot < dot), new);
    }
    let mut clock = old.clock.clone();
    clock.observe(dot);
    if let Some(read) = &write.clock {
        clock.join(read);
    }
    Entry { clock, siblings }
}

/// Rejects a clock that no read can have returned. It would hide writes that are yet to be made. A
/// clock may be ahead of this node, because it may have been read at another.
pub(crate) fn check_clock(
    read: &Clock,
    old: &Entry,
    seen: &Clock,
    own: Writer,
    wall: Time,
) -> Result<(), RequestError> {
    let latest_boot = wall.as_millis().max(own.boot >> BOOT_RANDOM_BITS) + BOOT_LEAD_MS_MAX;
    let is_impossible = |dot: &&Dot| {
        let starts_later =
            dot.writer.boot >> BOOT_RANDOM_BITS > latest_boot && seen.get(dot.writer) == 0;
        let lead = if dot.writer == own || starts_later { 0 } else { CLOCK_LEAD_MAX };
        !old.clock.covers(**dot) && dot.counter > seen.get(dot.writer) + lead
    };
    let Some(dot) = read.dots().iter().find(is_impossible) else { return Ok(()) };
    Err(RequestError::Invalid(format!(
        "the clock is from the future: it names write {} of {}, but this node has seen {}; pass \
         the clock that a read of the key returned",
        dot.counter,
        dot.writer.node,
        seen.get(dot.writer)
    )))
}

/// Rejects a write that takes its key or the store further beyond a limit.
pub(crate) fn check_limits(
    (path, key): (&str, &str),
    (old, new): (&Entry, &Entry),
    usage: Usage,
    config: &GossipConfig,
) -> Result<(), RequestError> {
    let full = |what: String, next: String| Err(RequestError::Full { what, next });
    if new.clock.dots().len() > CLOCK_WRITERS_MAX {
        let next = format!("a clock lists at most {CLOCK_WRITERS_MAX} writers");
        return full(format!("the clock of gossip key `{key}`"), next);
    }
    if is_receipt(path) {
        return Ok(());
    }
    if new.siblings.len() > SIBLINGS_MAX.max(old.siblings.len())
        || new.value_bytes() > SIBLINGS_BYTES_MAX.max(old.value_bytes())
    {
        let next = format!(
            "a key holds at most {SIBLINGS_MAX} siblings of {} KiB together, so read the key and \
             pass its clock, or replace them all by writing without a clock",
            SIBLINGS_BYTES_MAX >> 10
        );
        return full(format!("gossip key `{key}`"), next);
    }
    let store = || "the gossip store".to_owned();
    if old.siblings.is_empty() && !new.siblings.is_empty() && usage.keys >= config.keys_max {
        let most = config.keys_max;
        return full(store(), format!("delete some of its {most} keys, or raise gossip.max_keys"));
    }
    let growth = new.bytes(path).saturating_sub(old.bytes(path));
    let removes_values = new.siblings.len() < old.siblings.len() && new.siblings.is_empty();
    if growth > 0 && !removes_values && usage.bytes + growth > config.bytes_max {
        let mib = config.bytes_max >> 20;
        return full(store(), format!("delete keys, or raise gossip.memory_mib above {mib}"));
    }
    Ok(())
}
