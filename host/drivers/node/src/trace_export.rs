//! Starts and stops the export of trace spans.

use std::sync::Arc;

use quorate_otlp::{Endpoint, OtlpOptions, OtlpTracer};

use crate::config::NodeConfig;
use crate::error::StartError;
use crate::secrets::entropy;

/// Starts the exporter if the config file, or else OpenTelemetry's environment, names a collector.
pub(crate) async fn start(config: &NodeConfig) -> Result<Option<Arc<OtlpTracer>>, StartError> {
    // A whole machine may share these variables, so a value for another program must not stop a node.
    let inherited = || {
        let found = Endpoint::from_environment()?;
        found.inspect_err(|error| tracing::warn!(%error, "not exporting traces")).ok()
    };
    let Some(endpoint) = config.telemetry.otlp_endpoint.clone().or_else(inherited) else {
        return Ok(None);
    };
    let options = OtlpOptions {
        endpoint,
        sample_ratio: config.telemetry.sample_ratio,
        cluster: config.cluster.id.clone(),
        node: config.id(),
        seed: u64::from_le_bytes(entropy()),
    };
    let started = tokio::task::spawn_blocking(|| OtlpTracer::start(options)).await;
    let tracer = started.map_err(|error| StartError::Thread(error.into()))?;
    Ok(Some(Arc::new(tracer.map_err(StartError::Traces)?)))
}

/// Exports the queued spans, and stops the exporter.
pub(crate) async fn stop(tracer: Option<Arc<OtlpTracer>>) {
    if let Some(tracer) = tracer {
        drop(tokio::task::spawn_blocking(move || tracer.shutdown()).await);
    }
}
