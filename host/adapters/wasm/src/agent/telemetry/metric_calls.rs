//! The host interface `quorate:metrics/metrics`.

use quorate_types::progress::AgentUpdate;
use quorate_types::routing::{METRIC_NAME_BYTES_MAX, METRICS_MAX, Metrics, check_metric_name};
use quorate_types::text::clipped;

use crate::agent::services::host_calls::HostResult;
use crate::agent::store::arguments::fault;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::metrics::metrics;
use crate::agent::store::state::AgentState;

/// Each report is an input to the event loop. Of those beyond this limit, the latest is sent when
/// the work ends.
const REPORTS_PER_SECOND_MAX: u32 = 100;

impl metrics::Host for AgentState {
    fn report(&mut self, values: Vec<(String, f64)>) -> HostResult<()> {
        match validated(values) {
            Ok(metrics) => self.unsent_metrics = Some(metrics),
            Err(fault) => return Ok(Err(fault)),
        }

        let (may_send, _dropped) =
            self.report_rate.admit(self.env.now_ms(), REPORTS_PER_SECOND_MAX);
        if may_send {
            self.flush_metrics();
        }
        Ok(Ok(()))
    }
}

impl AgentState {
    /// Sends the latest report, unless it has been sent. A report that the node cannot take now is
    /// kept for the next flush.
    pub(in crate::agent) fn flush_metrics(&mut self) {
        if let Some(metrics) = &self.unsent_metrics
            && let Some(listener) = &self.listener
            && listener(AgentUpdate::Metrics(metrics.clone())).is_ok()
        {
            self.unsent_metrics = None;
        }
    }
}

fn validated(values: Vec<(String, f64)>) -> Result<Metrics, Fault> {
    if values.len() > METRICS_MAX {
        let reason = format!("too many metrics: {}; the limit is {METRICS_MAX}", values.len());
        return Err(Fault::Invalid(reason));
    }

    let mut metrics = Metrics::new();
    for (name, value) in values {
        // The error quotes the name, which may have megabytes.
        let name = clipped(name, 2 * METRIC_NAME_BYTES_MAX);
        check_metric_name(&name).map_err(fault)?;
        if metrics.contains_key(&name) {
            return Err(Fault::Invalid(format!("the report has the metric `{name}` twice")));
        }
        metrics.insert(name, value.into());
    }
    Ok(metrics)
}
