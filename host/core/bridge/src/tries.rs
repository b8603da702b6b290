//! Tells the host of a core when the functions of steps begin and end, for its traces.

use quorate_worker::{JobId, OperationId, TryId};

use crate::command::TryOutcome;
use crate::job::Cx;

/// The start or the end of one call of a step's function. A replayed step has neither.
#[derive(Clone, Copy, Debug)]
pub enum TryEvent<'a> {
    /// The layer is told to call the function.
    Began {
        /// The step.
        step: OperationId,
        /// The try.
        id: TryId,
        /// The step's name.
        name: &'a str,
    },
    /// The try has ended. A try that outlasts its job has no such event.
    Ended {
        /// The step.
        step: OperationId,
        /// The reason why the try has no result.
        error: Option<&'a str>,
    },
}

/// Is called in the middle of an input, so it must not use the bridge.
pub type TryObserver = Box<dyn Fn(JobId, TryEvent<'_>) + Send + Sync>;

impl Cx<'_> {
    pub(crate) fn on_try_began(&mut self, step: OperationId, id: TryId) {
        if let Some(observe) = self.observer
            && let Some(run) = self.worker.run(self.now, self.id)
        {
            observe(self.id, TryEvent::Began { step, id, name: run.name_of(step) });
        }
    }

    pub(crate) fn on_try_ended(&self, step: OperationId, outcome: &TryOutcome) {
        let Some(observe) = self.observer else { return };

        let error = match outcome {
            TryOutcome::Result { .. } => None,
            TryOutcome::Failure(raised) => Some(raised.summary.as_str()),
            TryOutcome::Cancelled => Some("cancelled"),
        };
        observe(self.id, TryEvent::Ended { step, error });
    }
}
