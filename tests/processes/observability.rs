//! Metrics and traces, as Prometheus and an OpenTelemetry collector see them.

mod prometheus;
mod traces;
