//! OpenTelemetry's environment variables.
//!
//! A whole machine may share these variables, so no value stops a node. A value that the node does
//! not follow gives a warning. Warnings never quote a header's value, which is often a secret.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::{HeaderName, HeaderValue};

use crate::Endpoint;
use crate::sampler::{ParentFlag, Sampler};

/// The largest number that the specification requires. As a timeout, it stands for none.
const NUMBER_MAX: u32 = i32::MAX.unsigned_abs();
/// The queue is allocated at start-up, at several hundred bytes per span.
const SPANS_MAX: u32 = 1 << 20;
/// Parts of the names of variables for other signals, or for gRPC alone.
const UNRELATED: [&str; 5] = ["_METRIC", "_LOGS_", "_LOGRECORD_", "_BLRP_", "_INSECURE"];

/// The exporter's settings, from the config file and the environment.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) endpoint: Endpoint,
    pub(crate) sampler: Sampler,
    /// Request headers. The values are still percent-encoded, because the exporter decodes them.
    pub(crate) headers: Vec<(String, String)>,
    /// Resource attributes. A later one replaces an earlier one with the same key.
    pub(crate) attributes: Vec<(String, String)>,
    /// A PEM file whose certificates replace the system's CAs.
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) timeout: Duration,
    pub(crate) schedule_delay: Duration,
    pub(crate) queue_size: usize,
    pub(crate) batch_size: usize,
}

/// The variables that have not been read yet, and the warnings about those that have.
pub(crate) struct Environment {
    unread: BTreeMap<String, String>,
    pub(crate) warnings: Vec<String>,
}

impl Environment {
    /// Keeps OpenTelemetry's variables. An empty variable counts as unset.
    pub(crate) fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let unread = variables
            .into_iter()
            .map(|(name, value)| (name, value.trim().to_owned()))
            .filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty());
        Self { unread: unread.collect(), warnings: Vec::new() }
    }

    /// Combines the variables with the config file's values. Returns `None` if export is off.
    pub(crate) fn settings(&mut self, endpoint: Option<Endpoint>, ratio: f64) -> Option<Settings> {
        let endpoint = self.endpoint(endpoint)?;
        self.check_formats();
        let timeout = self.exporter_variable("TIMEOUT");
        let timeout_ms = self.number(&timeout, (0, NUMBER_MAX), 10_000);
        let delay_ms = self.number("OTEL_BSP_SCHEDULE_DELAY", (1, NUMBER_MAX), 5_000);
        let certificate = self.exporter_variable("CERTIFICATE");
        let millis = |ms: u32| Duration::from_millis(ms.into());
        let settings = Settings {
            endpoint,
            sampler: self.sampler(ratio),
            headers: self.headers(),
            attributes: self.attributes(),
            certificate: self.unread.remove(&certificate).map(PathBuf::from),
            timeout: millis(if timeout_ms == 0 { NUMBER_MAX } else { timeout_ms }),
            schedule_delay: millis(delay_ms),
            queue_size: self.number("OTEL_BSP_MAX_QUEUE_SIZE", (1, SPANS_MAX), 2_048) as usize,
            batch_size: self.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", (1, SPANS_MAX), 512) as usize,
        };
        for name in std::mem::take(&mut self.unread).into_keys() {
            if !UNRELATED.iter().any(|part| name.contains(part)) {
                self.warnings.push(format!("{name} is not supported, and is ignored"));
            }
        }
        Some(settings)
    }

    /// The name of the variable that sets an exporter option. The one for traces hides the other.
    fn exporter_variable(&mut self, option: &str) -> String {
        let general = format!("OTEL_EXPORTER_OTLP_{option}");
        let specific = format!("OTEL_EXPORTER_OTLP_TRACES_{option}");
        if !self.unread.contains_key(&specific) {
            return general;
        }
        self.unread.remove(&general);
        specific
    }

    /// Reads a list of keywords, and warns of those that are not `supported`.
    fn keywords(&mut self, name: &str, supported: &[&str], instead: &str) -> Vec<String> {
        let value = self.unread.remove(name).unwrap_or_default().to_ascii_lowercase();
        let words = value.split(',').map(str::trim).filter(|word| !word.is_empty());
        let (known, unknown): (Vec<_>, Vec<_>) = words.partition(|word| supported.contains(word));
        for word in unknown {
            self.warnings.push(format!("{name}={word} is not supported; {instead}"));
        }
        known.into_iter().map(str::to_owned).collect()
    }

    fn number(&mut self, name: &str, (min, max): (u32, u32), default: u32) -> u32 {
        let Some(text) = self.unread.remove(name) else { return default };
        text.parse().ok().filter(|number| (min..=max).contains(number)).unwrap_or_else(|| {
            self.warnings.push(format!(
                "{name}={text} is not a whole number from {min} to {max}; using {default}"
            ));
            default
        })
    }

    fn endpoint(&mut self, configured: Option<Endpoint>) -> Option<Endpoint> {
        let disabled = self.keywords("OTEL_SDK_DISABLED", &["true", "false"], "using false");
        let exporters =
            self.keywords("OTEL_TRACES_EXPORTER", &["otlp", "none"], "the only exporter is otlp");
        let is_off = disabled == ["true"] || exporters == ["none"];
        let name = self.exporter_variable("ENDPOINT");
        let url = self.unread.remove(&name);
        let parse = if name.contains("_TRACES_") { Endpoint::exact } else { Endpoint::parse };
        let inherited = url.map(|url| parse(&url));
        let warning = match (&configured, inherited) {
            (Some(_), _) if is_off => {
                "`telemetry.otlp_endpoint` overrides OTEL_SDK_DISABLED and OTEL_TRACES_EXPORTER; \
                 remove that key to stop exporting traces"
                    .to_owned()
            }
            (Some(own), Some(other)) if other.as_ref().ok() != Some(own) => {
                format!("`telemetry.otlp_endpoint` overrides {name}")
            }
            (None, _) if is_off => return None,
            (None, Some(Ok(endpoint))) => return Some(endpoint),
            (None, Some(Err(error))) => format!("not exporting traces: {name}: {error}"),
            (None, None) if !exporters.is_empty() => {
                format!("not exporting traces: there is no default collector; set {name}")
            }
            (Some(_) | None, _) => return configured,
        };
        self.warnings.push(warning);
        configured
    }

    /// Warns of wire formats other than the node's.
    fn check_formats(&mut self) {
        let protocol = self.exporter_variable("PROTOCOL");
        let instead = "sending http/protobuf, so the endpoint must be the collector's OTLP/HTTP \
                       port, usually 4318";
        self.keywords(&protocol, &["http/protobuf"], instead);
        self.keywords("OTEL_PROPAGATORS", &["tracecontext"], "using only `traceparent`");
        // The exporter warns of a compression itself.
        let compression = self.exporter_variable("COMPRESSION");
        self.unread.remove(&compression);
    }

    /// The sampler that the variables name, limited to the config file's ratio.
    fn sampler(&mut self, configured: f64) -> Sampler {
        const NAME: &str = "OTEL_TRACES_SAMPLER";
        let given = self.unread.remove(NAME).map(|name| name.to_ascii_lowercase());
        let name = given.as_deref().unwrap_or_default();
        let (parent, root) = match name.strip_prefix("parentbased_") {
            Some(root) => (ParentFlag::Decides, root),
            None => (ParentFlag::Ignored, name),
        };
        let argument = self.unread.remove("OTEL_TRACES_SAMPLER_ARG");
        if argument.is_some() && root != "traceidratio" {
            self.warnings.push(format!(
                "{NAME}_ARG is ignored unless {NAME} is traceidratio or parentbased_traceidratio"
            ));
        }
        let ratio = match root {
            "always_on" => Some(1.0),
            "always_off" => Some(0.0),
            "traceidratio" => argument.and_then(|text| self.ratio(&text)),
            _other => {
                if given.is_some() {
                    self.warnings.push(format!("{NAME}={name} is not supported, and is ignored"));
                }
                if configured < 1.0 {
                    self.warnings.push(format!(
                        "`telemetry.sample_ratio` also drops traces that the caller sampled; set \
                         {NAME} to parentbased_traceidratio to keep them, or to traceidratio to \
                         ignore the caller's decision"
                    ));
                }
                return Sampler { ratio: configured, parent: ParentFlag::Required };
            }
        };
        if ratio.is_some_and(|ratio| configured < ratio) {
            self.warnings.push(format!("`telemetry.sample_ratio` limits {NAME} to {configured}"));
        }
        let ratio = ratio.map_or(configured, |ratio| ratio.min(configured));
        if parent == ParentFlag::Decides && ratio < 1.0 {
            self.warnings.push(format!(
                "{NAME}={name} follows the caller for requests and calls only: a task does not \
                 store the sampled flag, so the ratio {ratio} selects the spans of its attempts"
            ));
        }
        Sampler { ratio, parent }
    }

    fn ratio(&mut self, text: &str) -> Option<f64> {
        let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        if ratio.is_none() {
            self.warnings.push(format!(
                "OTEL_TRACES_SAMPLER_ARG={text} is not a number from 0 to 1, and is ignored"
            ));
        }
        ratio
    }

    /// Reads `KEY=VALUE,KEY=VALUE` without decoding it. Skips the entries that are not `usable`.
    fn pairs(&mut self, name: &str, usable: fn(&str, &str) -> bool) -> Vec<(String, String)> {
        let list = self.unread.remove(name).unwrap_or_default();
        let mut pairs = Vec::new();
        for (number, entry) in (1_u32..).zip(list.split_terminator(',')) {
            let pair = entry.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
            let Some((key, value)) = pair.filter(|(key, value)| usable(key, value)) else {
                self.warnings.push(format!(
                    "entry {number} of {name} is not a valid KEY=VALUE, and is ignored"
                ));
                continue;
            };
            if percent_decoded(entry).is_none() {
                self.warnings.push(format!(
                    "entry {number} of {name} is not valid percent-encoding, and is used as \
                     written; write `%` as `%25`"
                ));
            }
            pairs.push((key.to_owned(), value.to_owned()));
        }
        pairs
    }

    fn headers(&mut self) -> Vec<(String, String)> {
        let name = self.exporter_variable("HEADERS");
        self.pairs(&name, |key, value| {
            HeaderName::try_from(key).is_ok() && HeaderValue::try_from(decoded(value)).is_ok()
        })
    }

    fn attributes(&mut self) -> Vec<(String, String)> {
        let pairs = self.pairs("OTEL_RESOURCE_ATTRIBUTES", |key, _value| !key.is_empty());
        let service = self.unread.remove("OTEL_SERVICE_NAME");
        let pairs = pairs.iter().map(|(key, value)| (decoded(key), decoded(value)));
        pairs.chain(service.map(|name| ("service.name".to_owned(), name))).collect()
    }
}

fn decoded(text: &str) -> String {
    percent_decoded(text).unwrap_or_else(|| text.to_owned())
}

/// Returns `None` for an incomplete escape, and for bytes that are not UTF-8.
fn percent_decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok().filter(|_byte| !digits.starts_with('+'))?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use quorate_types::TraceId;

    use super::*;

    const COLLECTOR: &str = "http://localhost:4318";

    /// `variables` is `NAME=VALUE;NAME=VALUE`, without the names' `OTEL_`.
    fn read(variables: &str, url: Option<&str>, ratio: f64) -> (Option<Settings>, Vec<String>) {
        let pairs = variables.split(';').filter_map(|pair| pair.split_once('='));
        let mut environment =
            Environment::new(pairs.map(|(name, value)| (format!("OTEL_{name}"), value.to_owned())));
        let endpoint = url.map(|url| Endpoint::parse(url).expect("a URL"));
        (environment.settings(endpoint, ratio), environment.warnings)
    }

    #[track_caller]
    fn assert_warnings(warnings: &[String], expected: &[&str]) {
        let all_match = warnings.iter().zip(expected).all(|(text, part)| text.contains(part));
        assert!(all_match && warnings.len() == expected.len(), "{expected:?}: {warnings:#?}");
    }

    #[test]
    fn sampler_decides_for_a_root_a_sampled_parent_and_an_unsampled_parent() {
        let tasks = "for requests and calls only";
        let cases: [(_, _, _, _, &[&str]); 14] = [
            ("", "", 1.0, [true, true, false], &[]),
            ("", "", 0.0, [false, false, false], &["also drops"]),
            ("", "0", 1.0, [true, true, false], &["ignored unless"]),
            ("always_on", "", 1.0, [true, true, true], &[]),
            ("always_on", "", 0.0, [false, false, false], &["limits"]),
            ("ALWAYS_OFF", "", 1.0, [false, false, false], &[]),
            ("traceidratio", "0", 1.0, [false, false, false], &[]),
            ("traceidratio", "", 0.0, [false, false, false], &[]),
            ("traceidratio", "1.5", 1.0, [true, true, true], &["from 0 to 1"]),
            ("parentbased_always_on", "", 1.0, [true, true, false], &[]),
            ("parentbased_always_off", "", 1.0, [false, true, false], &[tasks]),
            ("parentbased_traceidratio", "1e-9", 1.0, [false, true, false], &[tasks]),
            ("parentbased_traceidratio", "", 0.0, [false, true, false], &[tasks]),
            ("jaeger_remote", "", 1.0, [true, true, false], &["not supported"]),
        ];
        for (name, argument, ratio, decisions, expected) in cases {
            let variables = format!("TRACES_SAMPLER={name};TRACES_SAMPLER_ARG={argument}");
            let (settings, warnings) = read(&variables, Some(COLLECTOR), ratio);
            let (sampler, trace) = (settings.expect("on").sampler, TraceId(7));
            let child = |is_sampled| sampler.samples_child(trace, is_sampled);
            let decided = [sampler.samples(trace), child(true), child(false)];
            assert_eq!(decided, decisions, "{variables}");
            assert_warnings(&warnings, expected);
        }
    }

    #[test]
    fn endpoint_comes_from_the_config_file_or_else_the_variables() {
        let general = "EXPORTER_OTLP_ENDPOINT=http://a";
        let both = format!("{general};EXPORTER_OTLP_TRACES_ENDPOINT=http://b/x");
        let own = "http://localhost:4318/v1/traces";
        let cases: [(&str, Option<&str>, &str, &[&str]); 10] = [
            ("LOG_LEVEL=debug", None, "", &[]),
            (general, None, "http://a/v1/traces", &[]),
            (&both, None, "http://b/x", &[]),
            (&format!("{general};SDK_DISABLED=True"), None, "", &[]),
            (&format!("{general};SDK_DISABLED=1"), None, "http://a/v1/traces", &["using false"]),
            (&format!("{general};TRACES_EXPORTER=none"), None, "", &[]),
            ("EXPORTER_OTLP_ENDPOINT=a:4317", None, "", &["not the URL"]),
            ("TRACES_EXPORTER=otlp", None, "", &["no default collector"]),
            (general, Some(COLLECTOR), own, &["overrides OTEL_EXPORTER_OTLP_ENDPOINT"]),
            ("SDK_DISABLED=true", Some(COLLECTOR), own, &["overrides OTEL_SDK_DISABLED"]),
        ];
        for (variables, configured, used, expected) in cases {
            let (settings, warnings) = read(variables, configured, 1.0);
            let url = settings.map(|settings| settings.endpoint.0.to_string());
            assert_eq!(url.unwrap_or_default(), used, "{variables}");
            assert_warnings(&warnings, expected);
        }
    }

    #[test]
    fn variable_that_is_not_followed_gives_a_warning() {
        let cases: [(&str, &[&str]); 10] = [
            ("EXPORTER_OTLP_PROTOCOL=grpc", &["PROTOCOL=grpc is not supported"]),
            ("EXPORTER_OTLP_PROTOCOL=grpc;EXPORTER_OTLP_TRACES_PROTOCOL=http/protobuf", &[]),
            ("TRACES_EXPORTER=otlp,zipkin", &["=zipkin is not supported"]),
            ("PROPAGATORS=tracecontext,b3", &["=b3 is not supported"]),
            ("EXPORTER_OTLP_CLIENT_KEY=key.pem", &["OTEL_EXPORTER_OTLP_CLIENT_KEY is not"]),
            ("SPAN_ATTRIBUTE_COUNT_LIMIT=1", &["OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT is not"]),
            ("EXPORTER_OTLP_TIMEOUT=5s", &["using 10000"]),
            ("BSP_MAX_QUEUE_SIZE=0", &["using 2048"]),
            ("BSP_SCHEDULE_DELAY=-1", &["using 5000"]),
            ("METRICS_EXPORTER=none;EXPORTER_OTLP_LOGS_PROTOCOL=grpc;CONFIG_FILE= ", &[]),
        ];
        for (variables, expected) in cases {
            assert_warnings(&read(variables, Some(COLLECTOR), 1.0).1, expected);
        }
    }

    #[test]
    fn timeout_is_in_milliseconds_and_zero_is_none() {
        for (given, ms) in [("", 10_000), ("250", 250), ("0", 2_147_483_647)] {
            let (settings, _warnings) =
                read(&format!("EXPORTER_OTLP_TIMEOUT={given}"), Some(COLLECTOR), 1.0);
            assert_eq!(settings.expect("on").timeout, Duration::from_millis(ms));
        }
    }

    #[test]
    fn lists_are_percent_decoded_and_warnings_quote_no_value() {
        let variables = "RESOURCE_ATTRIBUTES=a=b%20c+d, k%3D = %C3%BC%2C,load=5%,bare;\
                         SERVICE_NAME=x%20y;EXPORTER_OTLP_TRACES_HEADERS=;\
                         EXPORTER_OTLP_HEADERS=key=a%20b,Bearer secret,line=secret%0A";
        let (settings, warnings) = read(variables, Some(COLLECTOR), 1.0);
        let Settings { attributes, headers, .. } = settings.expect("on");
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let expected = [("a", "b c+d"), ("k=", "ü,"), ("load", "5%"), ("service.name", "x%20y")];
        assert_eq!(attributes, expected.map(owned));
        assert_eq!(headers, [owned(("key", "a%20b"))]);
        let expected = ["2 of OTEL_EXPORTER", "3 of OTEL_EXPORTER", "as written", "4 of OTEL_RES"];
        assert_warnings(&warnings, &expected);
        assert!(!warnings.concat().contains("secret"));
    }
}
