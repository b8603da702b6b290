//! Pauses openraft's ticker while no timeout can be due.
//!
//! openraft ticks five times per heartbeat interval in every group on every node. Here a leader
//! sends heartbeats from its own timer instead. A follower that has just heard from its leader
//! cannot campaign before the minimum election timeout, so its ticker pauses until then. Any other
//! node uses openraft's ticker.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use parking_lot::Mutex;
use quorate_types::Disk;

use crate::instance::{Instance, InstanceSlot, leads};

pub(crate) struct TickPause<RT: AsyncRuntime, D: Disk> {
    /// The instance may be replaced during a pause.
    slot: Arc<InstanceSlot<RT, D>>,
    /// Time after contact with the leader during which no timeout can be due.
    duration: Duration,
    /// Last contact with the leader; `None` while not paused.
    last_contact: Mutex<Option<RT::Instant>>,
}

impl<RT: AsyncRuntime, D: Disk> TickPause<RT, D> {
    pub(crate) fn new(slot: Arc<InstanceSlot<RT, D>>, duration: Duration) -> Arc<Self> {
        Arc::new(Self { slot, duration, last_contact: Mutex::new(None) })
    }

    /// Records contact with the leader at `at`, and pauses the ticker for `duration` from then.
    pub(crate) fn start(self: &Arc<Self>, at: RT::Instant) {
        let mut last_contact = self.last_contact.lock();
        let paused = last_contact.is_some();
        *last_contact = last_contact.max(Some(at));
        self.tick(false);
        if !paused {
            drop(RT::spawn(Arc::clone(self).end()));
        }
    }

    async fn end(self: Arc<Self>) {
        while let Some(until) = self.until() {
            RT::sleep_until(until).await;
        }
    }

    /// The end of the pause. Once that has passed, resumes the ticker and returns `None`.
    fn until(&self) -> Option<RT::Instant> {
        let mut last_contact = self.last_contact.lock();
        let until = last_contact.map(|at| at + self.duration);
        let until = until.filter(|until| *until > <RT::Instant as Instant>::now());
        if until.is_none() {
            *last_contact = None;
            self.tick(true);
        }
        until
    }

    /// Without a running instance there is nothing to do: a new one starts with its ticker enabled.
    fn tick(&self, enabled: bool) {
        if let Some(instance) = self.slot.current() {
            instance.runtime_config().tick(enabled);
        }
    }
}

/// Sends a heartbeat at each `interval` for as long as this node leads.
pub(crate) async fn send_heartbeats<RT: AsyncRuntime, D: Disk>(
    instance: Instance<RT, D>,
    interval: Duration,
) {
    while leads(&instance) {
        instance.runtime_config().tick(false);
        if instance.trigger().heartbeat().await.is_err() {
            return;
        }
        RT::sleep(interval).await;
    }
    instance.runtime_config().tick(true);
}
