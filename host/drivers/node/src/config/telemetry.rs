//! The `[telemetry]` table.

use quorate_otlp::Endpoint;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// `[telemetry]`
#[derive(Clone, Debug, Deserialize)]
#[serde(default)]
pub struct TelemetrySection {
    /// The OTLP/HTTP collector to which the node exports
    /// [traces](docs/operate/observability.md#traces). The node appends `/v1/traces` if it is
    /// missing. Default: `OTEL_EXPORTER_OTLP_ENDPOINT`, or none.
    #[serde(deserialize_with = "endpoint")]
    pub otlp_endpoint: Option<Endpoint>,
    /// The share of traces that are [sampled](docs/operate/observability.md#sampling), from 0 to 1.
    /// If `OTEL_TRACES_SAMPLER` gives a lower share, that applies. Use the same value on every
    /// node.
    #[serde(deserialize_with = "ratio")]
    pub sample_ratio: f64,
}

impl Default for TelemetrySection {
    fn default() -> Self {
        Self { otlp_endpoint: None, sample_ratio: 1.0 }
    }
}

fn endpoint<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Endpoint>, D::Error> {
    let text = String::deserialize(input)?;
    let given = Some(text.trim()).filter(|text| !text.is_empty());
    given.map(Endpoint::parse).transpose().map_err(D::Error::custom)
}

fn ratio<'de, D: Deserializer<'de>>(input: D) -> Result<f64, D::Error> {
    /// An environment variable gives the number as text.
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Ratio {
        Number(f64),
        Text(String),
    }
    let number = match Ratio::deserialize(input) {
        Ok(Ratio::Number(number)) => Some(number),
        Ok(Ratio::Text(text)) => text.trim().parse().ok(),
        Err(_other) => None,
    };
    let number = number.filter(|number| (0.0..=1.0).contains(number));
    number.ok_or_else(|| D::Error::custom("expected a number from 0 to 1"))
}
