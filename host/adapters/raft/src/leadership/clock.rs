//! Pauses openraft's ticker while no timeout can be due.
//!
//! openraft ticks five times per heartbeat interval in every group on every node. Here a leader
//! sends heartbeats from its own timer instead. A follower that has just heard from its leader
//! cannot campaign before the minimum election timeout, so its ticker pauses until then. Any other
//! node uses openraft's ticker.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_types::Disk;

use crate::instance::{Instance, Slot, leads};
use crate::types::locked;

/// Pauses a follower's ticker after each contact with the leader.
pub(crate) struct Rest<RT: AsyncRuntime, D: Disk> {
    /// The instance may be replaced during a pause.
    slot: Arc<Slot<RT, D>>,
    /// Time after contact with the leader during which no timeout can be due.
    span: Duration,
    /// Last contact with the leader; `None` while not paused.
    heard: Mutex<Option<RT::Instant>>,
}

impl<RT: AsyncRuntime, D: Disk> Rest<RT, D> {
    pub(crate) fn new(slot: Arc<Slot<RT, D>>, span: Duration) -> Arc<Self> {
        Arc::new(Self { slot, span, heard: Mutex::new(None) })
    }

    /// Records contact with the leader at `at`, and pauses the ticker for `duration` from then.
    pub(crate) fn begin(self: &Arc<Self>, at: RT::Instant) {
        let mut heard = locked(&self.heard);
        let rests = heard.is_some();
        *heard = heard.max(Some(at));
        self.tick(false);
        if !rests {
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
        let mut heard = locked(&self.heard);
        let until = heard.map(|at| at + self.span);
        let until = until.filter(|until| *until > <RT::Instant as Instant>::now());
        if until.is_none() {
            *heard = None;
            self.tick(true);
        }
        until
    }

    /// Without a running instance there is nothing to do: a new one starts with its ticker enabled.
    fn tick(&self, runs: bool) {
        if let Some(instance) = self.slot.current() {
            instance.runtime_config().tick(runs);
        }
    }
}

/// Sends a heartbeat at each `interval` for as long as this node leads.
pub(crate) async fn beat<RT: AsyncRuntime, D: Disk>(instance: Instance<RT, D>, every: Duration) {
    while leads(&instance) {
        instance.runtime_config().tick(false);
        if instance.trigger().heartbeat().await.is_err() {
            return;
        }
        RT::sleep(every).await;
    }
    instance.runtime_config().tick(true);
}
