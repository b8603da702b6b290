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

/// Whether a guest's language has ended it for an uncaught exception or a panic. JavaScript and Go
/// exit. Python, Rust and C print the cause, and then execute `unreachable`.
pub(crate) fn is_exception(error: &wasmtime::Error, has_printed: bool) -> bool {
    let is_unreachable = error.downcast_ref() == Some(&Trap::UnreachableCodeReached);
    error.is::<I32Exit>() || (is_unreachable && has_printed)
}

/// Whether a guest has passed more bytes than one host call may have. Wasmtime does not export the
/// error's type.
pub(crate) fn is_oversized_call(error: &wasmtime::Error) -> bool {
    error.root_cause().to_string().contains("fuel allocated for hostcalls")
}

/// Formats the chain of causes as one line of bounded length.
pub(crate) fn reason(error: &wasmtime::Error) -> String {
    clipped(format!("{error:#}").replace('\n', " "), REASON_BYTES_MAX)
}
