//! Durable workflows: steps, child tasks, signals and sleep. They need the grant `journal`.
//!
//! A wait that is not yet met never returns. The task is later handled again from the top, and each
//! function finds its answer in the task's journal. A run that keeps failing pauses, and so does one
//! whose new code would skip a part of its journal.
//!
//! ```no_run
//! use quorate_sdk::Fault;
//! use quorate_sdk::workflow::{journal, step};
//!
//! fn order(item: &[u8]) -> Result<Vec<u8>, Fault> {
//!     let receipt = step("charge", || Ok(b"receipt-17".to_vec()))?;
//!     journal::spawn("ship", "ship", item, None)?;
//!     journal::first(&["ship".into()])?.outcome.into_result()?;
//!     journal::signal("approval", Some(86_400_000))?;
//!     Ok(receipt)
//! }
//! ```

use crate::Fault;
pub use crate::bindings::agent::quorate::workflow::journal;
pub use crate::bindings::replay::quorate::replay::replay;

/// Runs `function` and records its result, unless an earlier attempt has. A fault is not recorded,
/// so return it from `handle`, and the next attempt runs the step again.
pub fn step(
    name: &str,
    function: impl FnOnce() -> Result<Vec<u8>, Fault>,
) -> Result<Vec<u8>, Fault> {
    if let Some(recorded) = journal::begin_step(name)? {
        return recorded.into_result();
    }
    let outcome = journal::Outcome::Succeeded(function()?);
    journal::end_step(name, &outcome)?;
    outcome.into_result()
}

impl journal::Outcome {
    /// Returns the value. A failure becomes `invalid`, because every attempt would see it again.
    pub fn into_result(self) -> Result<Vec<u8>, Fault> {
        match self {
            Self::Succeeded(value) => Ok(value),
            Self::Failed(reason) => Err(Fault::Invalid(reason)),
        }
    }
}

#[allow(clippy::derivable_impls, reason = "the struct is generated")]
impl Default for journal::ChildOptions {
    fn default() -> Self {
        Self {
            content_type: None,
            queue: None,
            priority: None,
            delay_ms: None,
            attempts_max: None,
            run_timeout_ms: None,
            labels: Vec::new(),
            detached: false,
        }
    }
}
