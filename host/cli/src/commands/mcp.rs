//! `quorate mcp`: relays Model Context Protocol messages between standard input and output, one
//! per line, and the cluster's `/mcp` route. The tools are implemented only there.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use anyhow::Context as _;
use futures::future::{AbortHandle, Abortable, LocalBoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use quorate_client::ClientError;
use quorate_types::access::Role;
use quorate_types::text::error_chain;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::Session;
use crate::output::{Format, Output, notice};

/// The most that a node accepts in one message. A longer line is skipped and gets an error.
const LINE_BYTES_MAX: u64 = 4 << 20;
/// Each request in flight holds a connection. A further request gets an error.
const IN_FLIGHT_MAX: usize = 64;

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const INTERNAL_ERROR: i32 = -32603;

/// A parsed line, or the reason why it is not JSON.
type Line = Result<Value, String>;

impl Session<'_> {
    /// Serves until standard input has ended and every request has been answered.
    pub(super) async fn mcp(&self) -> anyhow::Result<()> {
        if io::stdin().is_terminal() {
            notice("note: reading MCP messages; an MCP host normally starts this command");
        }
        let (sender, mut lines) = mpsc::channel(1);
        let reader = std::thread::Builder::new().name("stdin".to_owned());
        reader.spawn(move || read_lines(&sender)).context("cannot start a thread")?;
        let mut requests =
            FuturesUnordered::<Abortable<LocalBoxFuture<'_, (String, Value)>>>::new();
        let mut in_flight = BTreeMap::<String, AbortHandle>::new();
        loop {
            let line = tokio::select! {
                Some(line) = lines.recv() => line,
                Some(done) = requests.next() => {
                    // A cancelled request gets no response.
                    if let Ok((key, response)) = done {
                        in_flight.remove(&key);
                        send(&response)?;
                    }
                    continue;
                }
                else => return Ok(()),
            };
            let message = match line.context("cannot read standard input")? {
                Ok(message) => message,
                Err(cause) => {
                    send(&failure(&Value::Null, PARSE_ERROR, &cause))?;
                    continue;
                }
            };
            let (id, key) = (&message["id"], message["id"].to_string());
            let has = |field: &str| message.get(field).is_some();
            if has("result") || has("error") || (has("method") && !has("id")) {
                if message["method"] == "notifications/cancelled"
                    && let Some(request) =
                        in_flight.remove(&message["params"]["requestId"].to_string())
                {
                    request.abort();
                }
            } else if let Some(cause) = defect(&message) {
                send(&failure(id, INVALID_REQUEST, cause))?;
            } else if in_flight.contains_key(&key) {
                send(&failure(id, INVALID_REQUEST, "a request with this id is in flight"))?;
            } else if in_flight.len() >= IN_FLIGHT_MAX {
                let cause = format!("{IN_FLIGHT_MAX} requests are in flight; wait for one to end");
                send(&failure(id, INTERNAL_ERROR, &cause))?;
            } else {
                let (request, handle) = abortable(self.relay(key.clone(), message).boxed_local());
                in_flight.insert(key, handle);
                requests.push(request);
            }
        }
    }

    /// Returns `key` with the response to `request`.
    async fn relay(&self, key: String, request: Value) -> (String, Value) {
        // A saved context often has the admin token, which a model must not get by accident.
        let role = self.global.mcp.role.unwrap_or(Role::Worker);
        let confine = !self.global.mcp.all_namespaces;
        let namespace = self.global.given_namespace();

        let response = self.client.mcp_limited(&request, namespace, role, confine).await;
        let failed =
            |error: ClientError| failure(&request["id"], INTERNAL_ERROR, &error_chain(&error));
        (key, response.unwrap_or_else(failed))
    }
}

/// The reason why a message is not a JSON-RPC request, if it is not.
fn defect(message: &Value) -> Option<&'static str> {
    let (id, params) = (&message["id"], &message["params"]);
    let is_valid = message["jsonrpc"] == "2.0"
        && (id.is_string() || id.is_number())
        && message["method"].is_string()
        && (params.is_object() || params.is_null());
    (!is_valid).then_some("invalid request: send one JSON-RPC 2.0 object per line")
}

fn failure(id: &Value, code: i32, message: &str) -> Value {
    let id = (id.is_string() || id.is_number()).then_some(id);
    json!({ "jsonrpc": "2.0", "id": id, "error": { "code": code, "message": message } })
}

fn send(message: &Value) -> anyhow::Result<()> {
    Output::new(Format::Jsonl).follow(message, |_message| String::new())
}

fn read_lines(sender: &mpsc::Sender<io::Result<Line>>) {
    while let Some(line) = read_line().transpose() {
        if sender.blocking_send(line).is_err() {
            return;
        }
    }
}

/// Returns the next line that is not blank, or `None` at the end of the input.
fn read_line() -> io::Result<Option<Line>> {
    let mut input = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let length = (&mut input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if length == 0 {
            return Ok(None);
        }
        if length as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n')?;
            return Ok(Some(Err(format!("the message exceeds {LINE_BYTES_MAX} bytes"))));
        }
        if !line.trim_ascii().is_empty() {
            let message = serde_json::from_slice(&line);
            return Ok(Some(message.map_err(|error| format!("invalid JSON: {error}"))));
        }
    }
}
