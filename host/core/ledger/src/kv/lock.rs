//! Locks and elections. A lock has one holder and a FIFO queue of waiters. Each new holder gets a
//! fencing token greater than all earlier ones. When the holder releases the lock or its lease
//! ends, the next waiter acquires the lock in the same entry.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_types::kv::{Holder, LeaseId, SeatAct, SeatKind, SeatStand, Value, segment};
use quorate_types::{Refusal, Token};

use super::change_log::Told;
use super::{Attached, Kv, Turn, full};
use crate::set_hash::{Canon, Canonical, Mark, SetHash, canonical};

/// The overhead of a holder or waiter, excluding its value.
const PLACE_BYTES: u64 = 64;

/// Identifies a lock within a namespace.
pub(super) type At = (SeatKind, Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Waiter {
    /// The queue order: greater than the number of every earlier waiter.
    pub(crate) number: u64,
    pub(crate) lease: LeaseId,
    pub(crate) value: Value,
}

canonical!(Waiter { number, lease, value });

/// A holder or waiter with its cached hash, so that queue changes do not rehash it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place<T> {
    pub(crate) of: T,
    mark: Mark,
}

/// A held lock or election. The record is removed when no lease holds it or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seat {
    pub(crate) namespace: Arc<str>,
    pub(crate) kind: SeatKind,
    pub(crate) name: Arc<str>,
    pub(crate) holder: Place<Holder>,
    /// In arrival order.
    pub(crate) waiting: Vec<Place<Waiter>>,
}

impl<T: Canonical> From<T> for Place<T> {
    fn from(of: T) -> Self {
        Self { mark: Mark::of("kv-place", &of), of }
    }
}

impl<T> Deref for Place<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.of
    }
}

impl<T: Serialize> Serialize for Place<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.of.serialize(serializer)
    }
}

impl<'de, T: Canonical + Deserialize<'de>> Deserialize<'de> for Place<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

impl Canonical for Seat {
    fn write(&self, canon: &mut Canon) {
        let Self { namespace, kind, name, holder, waiting } = self;
        namespace.write(canon);
        kind.write(canon);
        name.write(canon);
        holder.mark.write(canon);
        // An unordered sum is enough, because the waiters' numbers encode their order.
        let mut sum = SetHash::default();
        waiting.iter().for_each(|waiter| sum.add(waiter.mark));
        sum.digest().write(canon);
    }
}

impl Seat {
    /// The bytes that the lock counts against the store's limit.
    fn bytes(&self) -> u64 {
        let waiting: u64 = self.waiting.iter().map(|waiter| shown_bytes(&waiter.value)).sum();
        long(&self.name) + shown_bytes(&self.holder.value) + waiting
    }

    /// Returns a copy with recomputed hashes.
    pub(super) fn anew(&self) -> Self {
        let waiting = self.waiting.iter().map(|waiter| waiter.of.clone().into());
        Self { holder: self.holder.of.clone().into(), waiting: waiting.collect(), ..self.clone() }
    }
}

impl Kv {
    pub(super) fn store_seat(&mut self, seat: Seat) {
        self.sum.add(Mark::of("kv-seat", &seat));
        self.totals.bytes += seat.bytes();
        let at = (seat.kind, Arc::clone(&seat.name));
        let namespace = Arc::clone(&seat.namespace);
        if let Some(before) = self.space(&namespace).seats.insert(at, Arc::new(seat)) {
            self.sum.remove(Mark::of("kv-seat", &*before));
            self.totals.bytes -= before.bytes();
        } else {
            self.totals.seats += 1;
        }
    }

    fn drop_seat(&mut self, namespace: &str, at: &At) {
        let Some(space) = self.spaces.get_mut(namespace) else { return };
        if let Some(before) = space.seats.remove(at) {
            self.sum.remove(Mark::of("kv-seat", &*before));
            self.totals.bytes -= before.bytes();
            self.totals.seats -= 1;
        }
    }

    pub(super) fn seat(
        &mut self,
        turn: &mut Turn,
        namespace: &Arc<str>,
        at: At,
        lease: LeaseId,
        act: SeatAct,
    ) -> Result<SeatStand, Refusal> {
        match act {
            SeatAct::Acquire { value } => self.acquire(turn, namespace, at, lease, value),
            SeatAct::Release => {
                self.leave(turn, namespace, &at, lease);
                Ok(SeatStand::Gone)
            }
            SeatAct::Withdraw => {
                let held = self.seat_at(namespace, &at).filter(|seat| seat.holder.lease == lease);
                if let Some(seat) = held {
                    return Ok(stand(seat, lease));
                }
                self.leave(turn, namespace, &at, lease);
                Ok(SeatStand::Gone)
            }
            SeatAct::Proclaim { value } => self.proclaim(turn, namespace, &at, lease, value),
        }
    }

    pub(super) fn seat_at(&self, namespace: &str, at: &At) -> Option<&Arc<Seat>> {
        self.spaces.get(namespace)?.seats.get(at)
    }

    fn acquire(
        &mut self,
        turn: &mut Turn,
        namespace: &Arc<str>,
        at: At,
        lease: LeaseId,
        value: Value,
    ) -> Result<SeatStand, Refusal> {
        self.lease_for(namespace, segment(&at.1), lease)?;
        let Some(seat) = self.seat_at(namespace, &at).cloned() else {
            return self.take_empty(turn, namespace, at, lease, value);
        };
        match stand(&seat, lease) {
            told @ (SeatStand::Holds { .. } | SeatStand::Waits { .. }) => return Ok(told),
            SeatStand::Gone if self.faults.seat_usurped => {
                return Ok(self.usurp(turn, at, &seat, (lease, value)));
            }
            SeatStand::Gone => {}
        }
        if seat.waiting.len() >= self.bounds.waiting_max {
            return Err(full(
                &format!("the queue for {} `{}`", at.0, at.1),
                self.bounds.waiting_max,
            ));
        }
        self.room_on(lease)?;
        self.has_bytes(shown_bytes(&value), 0)?;
        let mut seat = Seat::clone(&seat);
        let number = seat.waiting.last().map_or(0, |last| last.number + 1);
        seat.waiting.push(Waiter { number, lease, value }.into());
        let stand = stand(&seat, lease);
        self.store_seat(seat);
        self.attach(Some(lease), Attached::Seat(at.0, at.1));
        Ok(stand)
    }

    fn take_empty(
        &mut self,
        turn: &mut Turn,
        namespace: &Arc<str>,
        (kind, name): At,
        lease: LeaseId,
        value: Value,
    ) -> Result<SeatStand, Refusal> {
        if self.totals.seats >= self.bounds.seats_max {
            return Err(full("the table of locks and elections", self.bounds.seats_max));
        }
        self.room_on(lease)?;
        self.has_bytes(long(&name) + shown_bytes(&value), 0)?;
        self.attach(Some(lease), Attached::Seat(kind, Arc::clone(&name)));
        let holder = self.next_holder(turn, (lease, value));
        let stand = SeatStand::Holds { token: holder.token, revision: holder.revision };
        let namespace = Arc::clone(namespace);
        self.install(Seat { namespace, kind, name, holder, waiting: Vec::new() });
        Ok(stand)
    }

    /// Injected bug: the latest requester takes the lock from its holder.
    fn usurp(&mut self, turn: &mut Turn, at: At, seat: &Seat, by: (LeaseId, Value)) -> SeatStand {
        let (holder, lease) = (seat.holder.lease, by.0);
        let mut seat = Seat::clone(seat);
        seat.holder = self.next_holder(turn, by);
        let stand = stand(&seat, lease);
        self.detach(Some(holder), &Attached::Seat(at.0, Arc::clone(&at.1)));
        self.attach(Some(lease), Attached::Seat(at.0, at.1));
        self.install(seat);
        stand
    }

    fn next_holder(&mut self, turn: &mut Turn, (lease, value): (LeaseId, Value)) -> Place<Holder> {
        let token = Token(self.counters.token.0 + 1);
        self.counters.token = token;
        Holder { lease, token, revision: turn.revision(), value }.into()
    }

    /// Stores a lock with a new holder, and logs the change.
    fn install(&mut self, seat: Seat) {
        let (namespace, holder) = (Arc::clone(&seat.namespace), seat.holder.of.clone());
        let told = Told::Seat {
            kind: seat.kind,
            name: Arc::clone(&seat.name),
            holder: Some(holder.clone()),
        };
        self.store_seat(seat);
        self.tell(&namespace, holder.revision, told);
    }

    fn proclaim(
        &mut self,
        turn: &mut Turn,
        namespace: &Arc<str>,
        at: &At,
        lease: LeaseId,
        value: Value,
    ) -> Result<SeatStand, Refusal> {
        let seat = self.seat_at(namespace, at).filter(|seat| seat.holder.lease == lease);
        let Some(seat) = seat else {
            return Err(Refusal::Conflict(format!(
                "lease {lease} does not hold {} `{}`",
                at.0, at.1
            )));
        };
        self.has_bytes(shown_bytes(&value), shown_bytes(&seat.holder.value))?;
        let mut seat = Seat::clone(seat);
        // Only the value changes. The holder keeps its token and acquisition revision.
        let holder = Holder { value, ..seat.holder.of.clone() };
        seat.holder = holder.clone().into();
        let stand = stand(&seat, lease);
        self.store_seat(seat);
        let told = Told::Seat { kind: at.0, name: Arc::clone(&at.1), holder: Some(holder) };
        self.tell(namespace, turn.revision(), told);
        Ok(stand)
    }

    /// Removes the lease as holder or waiter. If it was the holder, the next waiter acquires the
    /// lock.
    pub(super) fn leave(&mut self, turn: &mut Turn, namespace: &Arc<str>, at: &At, lease: LeaseId) {
        let Some(seat) = self.seat_at(namespace, at).cloned() else { return };
        match stand(&seat, lease) {
            SeatStand::Gone => return,
            SeatStand::Waits { .. } => {
                let mut seat = Seat::clone(&seat);
                seat.waiting.retain(|waiter| waiter.lease != lease);
                self.store_seat(seat);
            }
            SeatStand::Holds { .. } => self.hand_over(turn, namespace, at, &seat),
        }
        self.detach(Some(lease), &Attached::Seat(at.0, Arc::clone(&at.1)));
    }

    fn hand_over(&mut self, turn: &mut Turn, namespace: &Arc<str>, at: &At, seat: &Seat) {
        let mut seat = Seat::clone(seat);
        if seat.waiting.is_empty() {
            self.drop_seat(namespace, at);
            let told = Told::Seat { kind: at.0, name: Arc::clone(&at.1), holder: None };
            self.tell(namespace, turn.revision(), told);
            self.drop_if_empty(namespace);
            return;
        }
        let Waiter { lease, value, .. } = seat.waiting.remove(0).of;
        seat.holder = self.next_holder(turn, (lease, value));
        self.install(seat);
    }
}

fn long(name: &str) -> u64 {
    u64::try_from(name.len()).unwrap_or(u64::MAX)
}

fn shown_bytes(value: &Value) -> u64 {
    PLACE_BYTES + u64::try_from(value.0.len()).unwrap_or(u64::MAX)
}

fn stand(seat: &Seat, lease: LeaseId) -> SeatStand {
    let Holder { lease: holder, token, revision, .. } = &seat.holder.of;
    if *holder == lease {
        return SeatStand::Holds { token: *token, revision: *revision };
    }
    let place = seat.waiting.iter().position(|waiter| waiter.lease == lease);
    place.map_or(SeatStand::Gone, |place| SeatStand::Waits {
        before: u64::try_from(place + 1).unwrap_or(u64::MAX),
    })
}
