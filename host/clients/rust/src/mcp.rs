//! The client's side of `/mcp`, for programs that relay Model Context Protocol messages.

use std::time::Duration;

use quorate_types::access::Role;
use quorate_types::http::{DEADLINE_MS_MAX, TraceParent};
use serde_json::Value;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::response::OpenResponse;
use crate::http::retry::{HttpRequest, RetryMode};
use crate::http::trace::with_traceparent;

/// The longest wait that a tool accepts, plus the time for its requests before and after.
const TOOL_TIMEOUT: Duration = Duration::from_millis(DEADLINE_MS_MAX + 30_000);

impl Client {
    /// Sends one JSON-RPC request to the cluster's MCP server, and returns the response. The tools
    /// use `namespace` by default. A tool call moves to another node only if it was not accepted.
    /// The HTTP request continues the trace in the message's `_meta.traceparent`, if there is one.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let request = serde_json::json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/list" });
    /// let response = client.mcp(&request, None).await?;
    /// assert!(response["result"]["tools"].is_array());
    /// # Ok(()) }
    /// ```
    pub async fn mcp(
        &self,
        request: &Value,
        namespace: Option<&str>,
    ) -> Result<Value, ClientError> {
        self.send_mcp(HttpRequest::post(&["mcp"]).query_if("namespace", namespace), request).await
    }

    /// Like [`Self::mcp`], but the tools have at most `role`, whatever the token allows. With
    /// `confine`, they reach only `namespace`, or else the token's namespaces, or else `default`.
    pub async fn mcp_limited(
        &self,
        request: &Value,
        namespace: Option<&str>,
        role: Role,
        confine: bool,
    ) -> Result<Value, ClientError> {
        let endpoint = HttpRequest::post(&["mcp"])
            .query_if("namespace", namespace)
            .query_if("role", Some(role))
            .query_if("confine", confine.then_some(true));
        self.send_mcp(endpoint, request).await
    }

    async fn send_mcp(&self, endpoint: HttpRequest, request: &Value) -> Result<Value, ClientError> {
        let runs_tool = request["method"] == "tools/call";
        let retry = if runs_tool { RetryMode::IfNotAccepted } else { RetryMode::Always };
        let parent = request["params"]["_meta"]["traceparent"].as_str();
        let parent = parent.filter(|header| TraceParent::parse(header).is_some());
        let request = endpoint.json(request)?;
        let sent = async { self.send_for_headers(request.retry(retry)).await };
        let OpenResponse { response, url } = match parent {
            Some(parent) => with_traceparent(parent, sent).await?,
            None => sent.await?,
        };
        let (node, url) = (self.preferred(), url.to_string());
        let answer = match tokio::time::timeout(TOOL_TIMEOUT, response.bytes()).await {
            Ok(Ok(bytes)) => serde_json::from_slice::<Value>(&bytes)
                .map_err(|error| ClientError::Garbled { url, what: error.to_string() }),
            Ok(Err(source)) => Err(ClientError::Unreachable { url, source }),
            Err(_elapsed) => Err(ClientError::Timeout { url, after: TOOL_TIMEOUT }),
        };
        // A tool reports a node without a quorum in its result. The next request tries another.
        let is_served = |answer: &Value| {
            !matches!(answer["result"]["structuredContent"]["status"].as_u64(), Some(503 | 504))
        };
        if !answer.as_ref().is_ok_and(is_served) && self.preferred() == node {
            self.prefer(node + 1);
        }
        answer
    }
}
