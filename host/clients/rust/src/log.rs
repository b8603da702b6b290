//! Writes the log lines of workers, and of callers who wait for a task.

use std::io::Write as _;

use quorate_worker::{Level, Log};
use tracing::subscriber::NoSubscriber;

pub(crate) fn write(Log { level, subject: job, message, reason }: Log) {
    let has_subscriber =
        || tracing::dispatcher::get_default(|dispatch| !dispatch.is::<NoSubscriber>());

    match level {
        Level::Debug => tracing::debug!(job, reason, "{message}"),
        Level::Info => tracing::info!(job, reason, "{message}"),
        // A run that keeps retrying would otherwise hide its failures from the developer.
        Level::Report if !has_subscriber() => {
            writeln!(std::io::stderr(), "quorate: {job}: {message}: {reason}").ok();
        }
        Level::Warning | Level::Report => tracing::warn!(job, reason, "{message}"),
    }
}
