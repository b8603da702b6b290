//! `quorate call`: sends a call and prints the reply, whole or as a stream.

use bytes::Bytes;
use quorate_client::{CallReply, CallRequest, CallStream};
use quorate_types::task::Payload;
use quorate_types::{AgentId, PolicyEpoch, TraceId};
use serde::Serialize;

use super::wait_hint::with_hint;
use super::{Session, content, timeout, warn_of_capabilities};
use crate::args::CallArgs;
use crate::output::{self, Table, notice, raw};

/// A shell's exit code for a process that wrote to a closed pipe.
const EXIT_CLOSED_PIPE: i32 = 141;

#[derive(Serialize)]
struct Reply {
    reply: Payload,
    agent: AgentId,
    policy_epoch: PolicyEpoch,
    attempts: u32,
    trace: TraceId,
}

#[derive(Serialize)]
struct ReplyChunk {
    chunk: Payload,
}

impl Session<'_> {
    pub(super) async fn call(&self, args: &CallArgs) -> anyhow::Result<()> {
        warn_of_capabilities(&args.capabilities);
        let deadline = args.deadline_ms.unwrap_or(timeout(self.global));
        let request = CallRequest {
            namespace: self.global.namespace().to_owned(),
            capabilities: args.capabilities.clone(),
            content_type: args.content_type.clone(),
            body: content(args.input.as_deref(), args.file.as_deref())?,
            deadline,
            idempotent: args.idempotent,
            key: args.key.clone(),
        };
        let calling = async {
            match (args.stream, args.no_wait) {
                (false, false) => self.print_reply(self.client.call(&request).await?),
                (false, true) => self.print_reply(self.client.try_call(&request).await?),
                (true, false) => self.stream(self.client.call_stream(&request).await?).await,
                (true, true) => self.stream(self.client.try_call_stream(&request).await?).await,
            }
        };
        match with_hint(calling, self.hint_no_agent(&request.capabilities)).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.explain_call_error(&request.capabilities, error).await),
        }
    }

    fn print_reply(&self, reply: CallReply) -> anyhow::Result<()> {
        if !self.output.is_json() {
            raw(&reply.body)?;
            if output::is_terminal() && !reply.body.ends_with(b"\n") {
                raw(b"\n")?;
            }
            let attempts = if reply.attempts == 1 { "attempt" } else { "attempts" };
            notice(&format!("answered by {} in {} {attempts}", reply.agent, reply.attempts));
            return Ok(());
        }
        let json = Reply {
            reply: Payload::Inline(reply.body),
            agent: reply.agent,
            policy_epoch: reply.policy_epoch,
            attempts: reply.attempts,
            trace: reply.trace,
        };
        self.output.item(&json, |_| Table::fields())
    }

    async fn stream(&self, mut parts: CallStream) -> anyhow::Result<()> {
        while let Some(part) = parts.next().await {
            let part: Bytes = part?;
            if self.output.is_json() {
                self.output
                    .emit(&ReplyChunk { chunk: Payload::Inline(part) }, |_| String::new())?;
            } else {
                raw(&part)?;
            }
            // The reply may never end, and nobody knows yet whether it succeeds.
            if output::is_closed() {
                std::process::exit(EXIT_CLOSED_PIPE);
            }
        }
        Ok(())
    }
}
