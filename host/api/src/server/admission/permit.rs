//! A request's way through the gates.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::RequestError;
use tokio::time::Instant;

use super::{Gate, NewWork, Place, TASKS_MAX, busy};

/// An admitted request, which has a place at one gate at a time.
pub(crate) struct Permit {
    pub(super) work: NewWork,
    pub(super) units: usize,
    /// `None` until the body is parsed.
    pub(super) tasks: Option<usize>,
    /// `None` between two gates.
    pub(super) place: Option<Place>,
    pub(super) waited: Duration,
    /// Whether the request has been through the queue of its main gate.
    pub(super) was_admitted: bool,
    /// Whether the gate for input blobs has refused a task of the request.
    pub(super) lacks_blobs: bool,
}

impl Permit {
    pub(super) const fn new(work: NewWork, units: usize) -> Self {
        Self {
            work,
            units,
            tasks: None,
            place: None,
            waited: Duration::ZERO,
            was_admitted: false,
            lacks_blobs: false,
        }
    }

    pub(super) fn is_at(&self, gate: &Arc<Gate>) -> bool {
        self.place.as_ref().is_some_and(|place| Arc::ptr_eq(&place.gate, gate))
    }

    pub(super) async fn move_to(
        &mut self,
        gate: &Arc<Gate>,
        deadline_ms: u64,
    ) -> Result<(), RequestError> {
        if self.is_at(gate) {
            return Ok(());
        }

        self.place = None;
        let started = Instant::now();
        let time_left = Duration::from_millis(self.time_left_ms(deadline_ms));
        let Some((place, waited)) =
            gate.enter(self.units, self.tasks, self.was_admitted, time_left).await
        else {
            // A batch goes on with its other tasks, in the time that is left.
            self.waited += started.elapsed();
            gate.state.lock().refused += 1;
            return Err(busy(gate.what));
        };

        self.place = Some(place);
        self.waited += waited;
        Ok(())
    }

    /// Replaces the estimate of the request's tasks with their number.
    pub(crate) fn count_tasks(&mut self, tasks: usize) {
        let tasks = tasks.min(TASKS_MAX / 2);
        self.tasks = Some(tasks);

        let Some(place) = &mut self.place else { return };
        let mut state = place.gate.state.lock();
        state.tasks = state.tasks - place.tasks + tasks;
        state.latest_batch = tasks;
        place.tasks = tasks;
        state.admit_waiting();
    }

    /// The part of a deadline that is left after the waits at the gates.
    pub(crate) fn time_left_ms(&self, deadline_ms: u64) -> u64 {
        let waited_ms = u64::try_from(self.waited.as_millis()).unwrap_or(u64::MAX);
        deadline_ms.saturating_sub(waited_ms).max(1)
    }
}
