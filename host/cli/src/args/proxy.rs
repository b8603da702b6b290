//! Arguments of `quorate agent proxy`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_client::proxy::Gauge;
use quorate_types::routing::WEIGHT_MAX;

use super::strings::{Label, Name, Text};
use super::value::{self, MILLISECOND, SECOND};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate agent proxy http://127.0.0.1:8001 --capability llm --name gpu-1 --label zone=a
  quorate agent proxy http://127.0.0.1:8001 -c llm --health-path /health --credential-env LLM_KEY
  quorate agent proxy http://127.0.0.1:8001 -c llm --label model=llama --retry-on 429,503
  quorate agent proxy http://127.0.0.1:8001 -c llm --metric vllm:num_requests_waiting=queue")]
pub(crate) struct ProxyArgs {
    /// The server's base URL. Each request's path is appended to it. Without a scheme, it is HTTPS,
    /// except on loopback.
    #[arg(value_name = "URL")]
    pub(crate) upstream: Text,
    /// Capability to serve, at /v1/http/CAPABILITY. Repeatable.
    #[arg(short, long = "capability", required = true)]
    pub(crate) capabilities: Vec<Name>,
    /// Agent name, by which policies recognise the server after a restart. Random by default.
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// Label that policies see. Repeatable for different names. List several values as model=a,b.
    #[arg(short, long = "label", value_parser = Label::of_agent, value_name = "NAME=VALUE")]
    pub(crate) labels: Vec<Label>,
    /// The agent's share of work under weighted policies, 1 by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=i64::from(WEIGHT_MAX)))]
    pub(crate) weight: Option<u32>,
    /// Maximum number of concurrent requests to the server.
    // A poll can ask about the cancellation of 1,024 calls.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) slots: u32,
    /// Check this path of the server every second, and take no requests unless it answers 2xx.
    #[arg(long, value_name = "PATH")]
    pub(crate) health_path: Option<Text>,
    /// Statuses with which the server says that it has not started a request, such as 429,503. Any
    /// method then goes to another server, and this one is spared for its Retry-After.
    #[arg(
        long, value_name = "STATUS,…", value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(400..600)
    )]
    pub(crate) retry_on: Vec<u16>,
    /// Read the server's own credential from a file, and send it as a bearer token.
    #[arg(long, value_name = "FILE", group = "credential")]
    pub(crate) credential_file: Option<PathBuf>,
    /// Read the credential from this environment variable.
    #[arg(long, value_name = "VARIABLE", group = "credential")]
    pub(crate) credential_env: Option<Text>,
    /// Send the credential as the whole value of this header, such as x-api-key.
    #[arg(long, value_name = "HEADER", requires = "credential")]
    pub(crate) credential_header: Option<Text>,
    /// Report a Prometheus gauge to policies. Its series are summed; select some with
    /// NAME{LABEL="VALUE"}. Repeatable.
    #[arg(long = "metric", value_name = "NAME[=ALIAS]")]
    pub(crate) metrics: Vec<Gauge>,
    /// Path of the server's Prometheus page.
    #[arg(long, value_name = "PATH", default_value = "/metrics", requires = "metrics")]
    pub(crate) metrics_path: Text,
    /// Fail a request if the server sends nothing for this long.
    #[arg(
        long, value_name = "DURATION", default_value = "5m",
        value_parser = value::duration(SECOND, MILLISECOND..)
    )]
    pub(crate) idle_timeout: Duration,
    /// After SIGTERM, give running requests this long to finish. A second signal cuts them at once.
    #[arg(
        long, value_name = "DURATION", default_value = "10m",
        value_parser = value::duration(SECOND, ..)
    )]
    pub(crate) drain_timeout: Duration,
    /// Keep connections to the server open. This saves handshakes, but a POST fails if the server
    /// closes its connection just as it is sent.
    #[arg(long)]
    pub(crate) reuse_connections: bool,
}
