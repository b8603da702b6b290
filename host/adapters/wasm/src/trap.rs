//! Classifies and formats wasmtime errors from guest calls.

use quorate_types::text::clipped;
use wasmtime::{Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

/// Length limit for error text, part of which the guest controls.
const REASON_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    /// Fuel or wall time ran out.
    OverBudget,
    Trap(String),
}

impl Abort {
    pub(crate) fn of(error: &wasmtime::Error) -> Self {
        if let Some(I32Exit(status)) = error.downcast_ref() {
            return Self::Trap(format!("exit status {status}"));
        }
        match error.downcast_ref::<Trap>() {
            Some(&(Trap::OutOfFuel | Trap::Interrupt)) => Self::OverBudget,
            Some(trap) => Self::Trap(trap.to_string()),
            // A host function failed. The guest backtrace is only context, so use the root cause.
            None if error.downcast_ref::<WasmBacktrace>().is_some() => {
                Self::Trap(clipped(error.root_cause().to_string(), REASON_BYTES_MAX))
            }
            None => Self::Trap(reason(error)),
        }
    }
}

impl std::fmt::Display for Abort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::OverBudget => f.write_str("the component ran over its budget of fuel or time"),
            Self::Trap(reason) => f.write_str(reason),
        }
    }
}

/// Formats the chain of causes as one line of bounded length.
pub(crate) fn reason(error: &wasmtime::Error) -> String {
    clipped(format!("{error:#}").replace('\n', " "), REASON_BYTES_MAX)
}
