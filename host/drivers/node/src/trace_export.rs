//! Starts and stops the export of trace spans.

use std::sync::Arc;

use quorate_otlp::{OtlpOptions, OtlpTracer};

use crate::config::NodeConfig;
use crate::error::StartError;
use crate::secrets::entropy;

/// Starts the exporter if the config file, or else OpenTelemetry's environment, names a collector.
/// The node runs without an exporter that fails to start.
pub(crate) async fn start(config: &NodeConfig) -> Result<Option<Arc<OtlpTracer>>, StartError> {
    let options = OtlpOptions {
        endpoint: config.telemetry.otlp_endpoint.clone(),
        sample_ratio: config.telemetry.sample_ratio,
        cluster: config.cluster.id.clone(),
        node: config.id(),
        seed: u64::from_le_bytes(entropy()),
    };
    let started = tokio::task::spawn_blocking(|| OtlpTracer::start(options)).await;
    let tracer = started.map_err(|error| StartError::Thread(error.into()))?;
    let tracer = tracer.inspect_err(|error| tracing::warn!(%error, "not exporting traces"));
    Ok(tracer.ok().flatten().map(Arc::new))
}

/// Exports the queued spans, and stops the exporter.
pub(crate) async fn stop(tracer: Option<Arc<OtlpTracer>>) {
    if let Some(tracer) = tracer {
        drop(tokio::task::spawn_blocking(move || tracer.shutdown()).await);
    }
}
