//! An agent's logs, traces and metrics, and the redaction of secrets in them.

pub(super) mod console;
pub(super) mod metric_calls;
pub(super) mod rate;
pub(super) mod redact;
pub(super) mod traces;
