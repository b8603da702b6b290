//! The key-value store's part of a snapshot: a header with counters and a record count, then the
//! records. A logged put whose value is still current refers to the key instead of copying it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::kv::{ClientId, Holder, KvRecord, Revision, SeatKind};

use super::change_log::Told;
use super::dedup::{Answered, Client};
use super::{Counters, Kept, Kv, Lease, Seat, key_mark};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Head {
    counters: Counters,
    records: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    Key(Arc<str>, KvRecord),
    Lease(Lease),
    Seat(Seat),
    Answered(Answered),
    /// A session without cached responses.
    Spent(ClientId, Client),
    Change(Revision, Arc<str>, Changed),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Changed {
    /// A put of the key's current value.
    Put(Arc<str>),
    /// A put of a value that was later replaced or deleted.
    Was(KvRecord),
    Deleted(Arc<str>, bool),
    Seat(SeatKind, Arc<str>, Option<Holder>),
}

impl Kv {
    pub(crate) fn head(&self) -> Head {
        let records = self.totals.keys
            + self.totals.seats
            + self.leases.len()
            + self.answers.len()
            + self.spent.len()
            + self.window.changes.len();
        Head { counters: self.counters, records: u64::try_from(records).unwrap_or(u64::MAX) }
    }

    /// The approximate size of the records in a snapshot.
    pub(crate) fn bytes_about(&self) -> usize {
        let bytes = self.totals.bytes + self.totals.answer_bytes + self.window.bytes;
        usize::try_from(bytes).unwrap_or(0)
    }

    /// All records, in an order in which they can be restored.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let leases = self.leases.values().map(|lease| Record::Lease(Lease::clone(lease)));
        let keys = self.spaces.iter().flat_map(|(namespace, space)| {
            let of = |kept: &Arc<Kept>| Record::Key(Arc::clone(namespace), kept.record.clone());
            space.keys.values().map(of)
        });
        let seats = self.spaces.values().flat_map(|space| space.seats.values());
        let seats = seats.map(|seat| Record::Seat(Seat::clone(seat)));
        let answers = self.answers.values().map(|kept| Record::Answered(kept.0.clone()));
        let spent = self.spent().map(|(id, client)| Record::Spent(id, client));
        let changes = self.window.changes.iter().map(|(revision, noted)| {
            let changed = self.changed(&noted.namespace, &noted.told);
            Record::Change(*revision, Arc::clone(&noted.namespace), changed)
        });
        leases.chain(keys).chain(seats).chain(answers).chain(spent).chain(changes)
    }

    fn changed(&self, namespace: &str, told: &Told) -> Changed {
        match told {
            Told::Put(kept) => {
                let now = self.kept(namespace, &kept.record.key);
                if now.is_some_and(|now| now.mark == kept.mark) {
                    Changed::Put(Arc::clone(&kept.record.key))
                } else {
                    Changed::Was(kept.record.clone())
                }
            }
            Told::Deleted { key, expired } => Changed::Deleted(Arc::clone(key), *expired),
            Told::Seat { kind, name, holder } => {
                Changed::Seat(*kind, Arc::clone(name), holder.clone())
            }
        }
    }

    /// Starts restoring into an empty store. Returns the number of records that follow.
    pub(crate) fn restore_head(&mut self, head: Head) -> u64 {
        self.counters = head.counters;
        head.records
    }

    /// Restores a record. Returns false if it is inconsistent with the earlier ones.
    pub(crate) fn restore(&mut self, record: Record) -> bool {
        match record {
            Record::Lease(lease) => self.store_lease(lease),
            Record::Key(namespace, record) => {
                let namespace = self.named(&namespace);
                self.store_key(&namespace, record);
            }
            Record::Seat(seat) => {
                let leases: Vec<_> = std::iter::once(seat.holder.lease)
                    .chain(seat.waiting.iter().map(|waiter| waiter.lease))
                    .collect();
                for lease in leases {
                    let what = super::Attached::Seat(seat.kind, Arc::clone(&seat.name));
                    self.attach(Some(lease), what);
                }
                self.store_seat(seat);
            }
            Record::Answered(answered) => return self.restore_answer(answered),
            Record::Spent(id, client) => {
                if self.clients.contains_key(&id) {
                    return false;
                }
                self.store_spent(id, client);
            }
            Record::Change(revision, namespace, changed) => {
                return self.restore_change(revision, &namespace, changed);
            }
        }
        true
    }

    fn restore_answer(&mut self, answered: Answered) -> bool {
        let fits = !self.answers.contains_key(&(answered.nonce.client, answered.nonce.seq));
        if fits {
            self.keep(answered);
        }
        fits
    }

    fn restore_change(&mut self, revision: Revision, name: &str, changed: Changed) -> bool {
        let namespace = self.named(name);
        let told = match changed {
            Changed::Put(key) => match self.kept(&namespace, &key) {
                Some(kept) => Told::Put(Arc::clone(kept)),
                None => return false,
            },
            Changed::Was(record) => {
                let mark = key_mark(&namespace, &record);
                Told::Put(Arc::new(Kept { record, mark }))
            }
            Changed::Deleted(key, expired) => Told::Deleted { key, expired },
            Changed::Seat(kind, name, holder) => Told::Seat { kind, name, holder },
        };
        if self.window.newest() >= Some(revision) {
            return false;
        }
        self.tell(&namespace, revision, told);
        true
    }
}
