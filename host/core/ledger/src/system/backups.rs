//! The time of the last complete backup.

use quorate_types::Time;

use super::table::{Item, Stored, Table};

#[derive(Clone, Debug)]
pub(crate) struct Backups {
    last: Table<(), Time>,
}

impl Backups {
    pub(super) fn new() -> Self {
        Self { last: Table::new(|(), taken| Item::LastBackup(taken)) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.last
    }

    pub(crate) fn last(&self) -> Option<Time> {
        self.last.get(&()).copied()
    }

    /// Keeps the newer of two backups, which may finish in either order.
    pub(super) fn record(&mut self, now: Time, taken: Time) {
        let newest = self.last().map_or(taken, |last| last.max(taken));

        // A time in the future would silence the alert on the backup's age.
        self.last.insert((), newest.min(now));
    }

    pub(super) fn restore(&mut self, taken: Time) {
        self.last.insert((), taken);
    }
}
