//! Named metrics, which balancing policies read. Reporting needs no grant.
//!
//! ```no_run
//! # fn handle() -> Result<(), quorate_sdk::Fault> {
//! quorate_sdk::metrics::report(&[("queue", 3.0), ("cache.hit-rate", 0.92)])?;
//! # Ok(())
//! # }
//! ```

use crate::Fault;
use crate::bindings::metrics::quorate::metrics::metrics;

/// Replaces all metrics of the agent. Its node keeps them from going stale until the agent reports
/// again, restarts or is upgraded.
///
/// Fails with `Invalid` unless there are at most 16, each with its own name of 1 to 48 letters,
/// digits, `_`, `.`, `:`, `/` and `-`.
pub fn report(values: &[(&str, f64)]) -> Result<(), Fault> {
    let values: Vec<_> = values.iter().map(|&(name, value)| (name.to_owned(), value)).collect();
    metrics::report(&values)
}
