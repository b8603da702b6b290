//! The clock and the network for an agent that runs without a cluster.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_http_egress::{Allowlist, HttpEgress};
use quorate_types::http_egress::{EgressError, EgressRequest, EgressResponse};
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::TcpEgress;
use quorate_wasm::Level;
use quorate_wasm::conformance::Machine;

/// This machine, as `quorate plugin run` offers it to an agent.
pub struct LocalMachine {
    /// The agent's environment variables.
    pub variables: Vec<(String, String)>,
    /// The HTTP allowlist.
    pub hosts: Allowlist,
    /// The HTTP client.
    pub http: Arc<HttpEgress>,
    /// The hosts that the agent may open TCP connections to.
    pub tcp: Arc<dyn TcpEgress>,
    /// Shows a log line, given its level and its text.
    pub log: fn(&str, &str),
}

impl Machine for LocalMachine {
    fn variables(&self) -> Vec<(String, String)> {
        self.variables.clone()
    }

    fn now_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }

    fn log(&self, level: Level, text: &str) {
        (self.log)(super::agent_logs::level_name(level), text);
    }

    fn send_http(
        &self,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        let hosts = self.hosts.clone();
        let http = Arc::clone(&self.http);
        Box::pin(async move { http.send(&hosts, request).await })
    }

    fn tcp(&self) -> Option<Arc<dyn TcpEgress>> {
        Some(Arc::clone(&self.tcp))
    }
}
