//! Agents that run their input as a program, such as the runners of `run_code`.
//!
//! An endless loop or a trap in such an agent is the fault of the input, and would recur. So the
//! host bounds the agent's computing time, and reports an exceeded limit as a refused input: the
//! work is not retried, and the agent has not crashed. No instance sees a second work item.
//!
//! A component declares this with a custom section named `quorate:evaluator`. The section holds the
//! computing time of one work item in milliseconds, as four bytes in little-endian order.

use std::time::Duration;

use wasmtime::{Store, Trap, UpdateDeadline};

use crate::limits::Slice;
use crate::memory::limiter::MemoryLimiter;
use crate::source::{push_section, sections_from};
use crate::trap::Abort;

const SECTION: &str = "quorate:evaluator";

/// The declaration of an agent that runs its input as a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evaluator {
    /// The computing time of one work item. Waiting for a slot or a thread does not count.
    pub computing_ms_max: u32,
}

impl Evaluator {
    /// Appends the declaration to a component.
    pub fn declare(self, component: &mut Vec<u8>) {
        push_section(component, SECTION, &[&self.computing_ms_max.to_le_bytes()]);
    }

    /// Reads a component's declaration, if it has one.
    pub fn declared_by(component: &[u8]) -> Option<Self> {
        let section = sections_from(component, &[SECTION])?.into_iter().next()?;
        let computing_ms_max = u32::from_le_bytes(*section.data.first_chunk()?);
        Some(Self { computing_ms_max })
    }

    fn computing_time(self) -> Duration {
        Duration::from_millis(self.computing_ms_max.into())
    }

    /// Makes a new instance trap once it has used up its time slices.
    pub(crate) fn limit<T>(self, store: &mut Store<T>, slice: Slice) -> wasmtime::Result<()> {
        let length = match slice {
            Slice::Time(length) => length,
            // A slice of fuel stands for a millisecond.
            Slice::Fuel(units) => {
                return store.set_fuel(units.saturating_mul(self.computing_ms_max.into()));
            }
        };

        let mut remaining = self.computing_time();
        store.epoch_deadline_callback(move |_store| {
            remaining = remaining.checked_sub(length).ok_or(Trap::Interrupt)?;
            Ok(UpdateDeadline::Yield(1))
        });
        Ok(())
    }

    /// Explains a trap to the author of the input.
    pub(crate) fn explain(self, error: &wasmtime::Error, memory: &MemoryLimiter) -> String {
        let cause = Abort::of(error);
        if cause == Abort::OverBudget {
            let seconds = self.computing_time().as_secs_f64();
            return format!("the code computed for longer than the limit of {seconds} s");
        }

        if memory.reached_limit {
            let mib = memory.memory_bytes_max >> 20;
            return format!("the code needed more memory than the limit of {mib} MiB");
        }

        // An interpreter keeps a second stack in its memory, whose overflow is an invalid access.
        if matches!(error.downcast_ref(), Some(Trap::StackOverflow | Trap::MemoryOutOfBounds)) {
            return "the code nested calls or values deeper than the limit of the stack".to_owned();
        }
        format!("the code crashed its interpreter: {cause}")
    }
}
