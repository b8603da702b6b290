//! `quorate call`: sends a call and prints the reply as it arrives.

use bytes::Bytes;
use quorate_client::{CallOptions, CallReply, CallRequest, CallStream};
use quorate_types::http::{ReplyChunk, ReplyEnd};
use quorate_types::task::Payload;
use quorate_types::{AgentId, PolicyEpoch, TraceId};
use serde::Serialize;

use super::wait_hint::with_hint;
use super::{Session, content, timeout};
use crate::args::CallArgs;
use crate::args::strings::{label_map, to_strings};
use crate::output::{self, Table, notice, raw};

/// A shell's exit code for a process that wrote to a closed pipe.
pub(super) const EXIT_CLOSED_PIPE: i32 = 141;

#[derive(Serialize)]
struct Reply {
    reply: Payload,
    agent: AgentId,
    policy_epoch: PolicyEpoch,
    attempts: u32,
    trace: TraceId,
}

impl Session<'_> {
    pub(super) async fn call(&self, args: &CallArgs) -> anyhow::Result<()> {
        let deadline = args.deadline_ms.unwrap_or(timeout(self.global));
        let request = CallRequest {
            namespace: self.global.namespace().to_owned(),
            capabilities: to_strings(&args.capabilities),
            content_type: args.content_type.to_string(),
            body: content(args.input.as_deref(), args.file.as_deref())?,
            deadline,
            idempotent: args.idempotent,
            key: args.key.as_deref().map(str::to_owned),
        };
        let options = call_options(args)?;
        let client = &self.client;

        let calling = async {
            // Only one JSON document needs the whole reply.
            match (args.stream || !self.output.is_json(), args.no_wait) {
                (false, false) => self.print_json(client.call_with(&request, &options).await?),
                (false, true) => self.print_json(client.try_call_with(&request, &options).await?),
                (true, false) => {
                    self.stream(client.call_stream_with(&request, &options).await?, args.stream)
                        .await
                }
                (true, true) => {
                    self.stream(client.try_call_stream_with(&request, &options).await?, args.stream)
                        .await
                }
            }
        };
        match with_hint(calling, self.hint_no_agent(&request.capabilities)).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.explain_call_error(&request.capabilities, error).await),
        }
    }

    fn print_json(&self, reply: CallReply) -> anyhow::Result<()> {
        let json = Reply {
            reply: Payload::Inline(reply.body),
            agent: reply.agent,
            policy_epoch: reply.policy_epoch,
            attempts: reply.attempts,
            trace: reply.trace,
        };
        self.output.item(&json, |_| Table::fields())
    }

    /// With `is_bare`, prints nothing but the chunks.
    async fn stream(&self, mut parts: CallStream, is_bare: bool) -> anyhow::Result<()> {
        let mut ends_line = false;
        let outcome = loop {
            let part: Bytes = match parts.next().await {
                Some(Ok(part)) => part,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            ends_line = part.ends_with(b"\n");
            if self.output.is_json() {
                self.output
                    .emit(&ReplyChunk { chunk: Payload::Inline(part) }, |_| String::new())?;
            } else {
                raw(&part)?;
            }
            // The reply may never end, and nobody knows yet whether it succeeds.
            if is_bare && output::is_closed() {
                std::process::exit(EXIT_CLOSED_PIPE);
            }
        };
        if !is_bare && !ends_line {
            output::end_line()?;
        }
        if let Some(ReplyEnd { agent, attempts, .. }) = parts.end().filter(|_end| !is_bare) {
            let unit = if attempts == 1 { "attempt" } else { "attempts" };
            notice(&format!("answered by agent {agent} in {attempts} {unit}"));
        }
        Ok(outcome?)
    }
}

fn call_options(args: &CallArgs) -> anyhow::Result<CallOptions> {
    let mut options = CallOptions::default();
    for (name, value) in label_map(&args.labels)? {
        options = options.label(name, value);
    }
    if let Some(cost) = args.cost {
        options = options.cost(cost);
    }
    Ok(options)
}
