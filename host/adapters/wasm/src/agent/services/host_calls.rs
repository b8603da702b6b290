//! The interfaces of `quorate:host` other than `blobs` and `http`. Validates arguments and forwards
//! them to the agent's environment, console or listener.

use std::sync::Arc;

use bytes::Bytes;
use quorate_types::RequestError;
use quorate_types::http_egress::EGRESS_BYTES_MAX;
use quorate_types::kv::{Expect, Revision};
use quorate_types::limits::{BLOB_BYTES_MAX, CALL_BYTES_MAX, KV_VALUE_BYTES_MAX, NOTE_BYTES_MAX};
use quorate_types::progress::{AgentUpdate, Progress};
use quorate_types::service::ReplyFuture;
use quorate_types::text::clipped;

use crate::agent::node::env::Level;
use crate::agent::node::message::AgentCall;
use crate::agent::store::arguments::{check_size, fault};
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::host::{calls, clock, keys, log, output, random};
use crate::agent::store::state::AgentState;
use crate::limits::SLEEP_MS_MAX;

/// The store's key size limit, minus space for the agent's prefix.
pub(in crate::agent) const KEY_BYTES_MAX: usize = 512;
pub(in crate::agent) const KEYS_MAX: u32 = 1_000;
pub(in crate::agent) const CALL_MS_MAX: u32 = 300_000;

pub(in crate::agent) type HostResult<T> = wasmtime::Result<Result<T, Fault>>;

impl log::Host for AgentState {
    fn write(&mut self, level: log::Level, text: String) -> wasmtime::Result<()> {
        let level = match level {
            log::Level::Debug => Level::Debug,
            log::Level::Info => Level::Info,
            log::Level::Warn => Level::Warn,
            log::Level::Error => Level::Error,
        };
        self.console.lock().log(level, &text);
        Ok(())
    }
}

impl clock::Host for AgentState {
    fn now_ms(&mut self) -> wasmtime::Result<u64> {
        Ok(self.env.now_ms())
    }

    async fn sleep_ms(&mut self, ms: u64) -> wasmtime::Result<()> {
        self.env.sleep(ms.min(SLEEP_MS_MAX)).await;
        Ok(())
    }
}

impl random::Host for AgentState {
    fn draw(&mut self) -> wasmtime::Result<u64> {
        Ok(self.rng.next_u64())
    }
}

fn expect(expected: keys::Expected) -> Result<Option<Expect>, Fault> {
    match expected {
        keys::Expected::Anything => Ok(None),
        keys::Expected::Absent => Ok(Some(Expect::Absent)),
        keys::Expected::Unchanged(revision) => {
            let read = revision.parse::<Revision>();
            let read = read.map_err(|error| Fault::Invalid(error.to_string()))?;
            Ok(Some(Expect::Modified(read)))
        }
    }
}

type Changed = ReplyFuture<Result<Option<Revision>, RequestError>>;

impl AgentState {
    fn change(
        &self,
        key: String,
        value: Option<Vec<u8>>,
        expected: keys::Expected,
    ) -> Result<Changed, Fault> {
        check_size("the key", key.len(), KEY_BYTES_MAX)?;
        check_size("the value", value.as_ref().map_or(0, Vec::len), KV_VALUE_BYTES_MAX)?;
        Ok(self.env.change_key(key, value.map(Bytes::from), expect(expected)?))
    }
}

async fn changed(started: Result<Changed, Fault>) -> Result<Option<Revision>, Fault> {
    started?.await.map_err(fault)
}

impl keys::Host for AgentState {
    async fn get(&mut self, key: String) -> HostResult<Option<keys::Entry>> {
        if let Err(fault) = check_size("the key", key.len(), KEY_BYTES_MAX) {
            return Ok(Err(fault));
        }
        let found = self.env.get_key(key).await.map_err(fault);
        Ok(found.map(|entry| {
            let entry = entry?;
            Some(keys::Entry { value: entry.0.into(), revision: entry.1.to_string() })
        }))
    }

    async fn put(
        &mut self,
        key: String,
        value: Vec<u8>,
        expected: keys::Expected,
    ) -> HostResult<Option<String>> {
        let changed = changed(self.change(key, Some(value), expected)).await;
        Ok(changed.map(|revision| revision.map(|revision| revision.to_string())))
    }

    async fn delete(&mut self, key: String, expected: keys::Expected) -> HostResult<bool> {
        let changed = changed(self.change(key, None, expected)).await;
        Ok(changed.map(|revision| revision.is_some()))
    }

    async fn find(
        &mut self,
        prefix: String,
        after: Option<String>,
        limit: u32,
    ) -> HostResult<Vec<String>> {
        if let Err(fault) = check_size("the prefix", prefix.len(), KEY_BYTES_MAX) {
            return Ok(Err(fault));
        }
        Ok(self.env.find_keys(prefix, after, limit.clamp(1, KEYS_MAX)).await.map_err(fault))
    }
}

impl AgentState {
    /// Awaits a response, reserving its largest size because the node buffers it for the guest.
    pub(in crate::agent) async fn held<T>(
        &mut self,
        bytes_max: usize,
        answer: ReplyFuture<Result<T, RequestError>>,
    ) -> Result<T, Fault> {
        let bytes = u64::try_from(bytes_max).unwrap_or(u64::MAX);
        self.hold_bytes(bytes)?;
        let answer = answer.await;
        self.release_bytes(bytes);
        answer.map_err(fault)
    }
}

impl calls::Host for AgentState {
    async fn call(&mut self, request: calls::Request) -> HostResult<Vec<u8>> {
        if let Err(fault) = check_size("the body of a call", request.body.len(), CALL_BYTES_MAX) {
            return Ok(Err(fault));
        }
        let call = AgentCall {
            capability: request.capability,
            content_type: request.content_type,
            body: request.body.into(),
            deadline_ms: u64::from(request.within_ms.clamp(1, CALL_MS_MAX)),
            idempotent: request.idempotent,
            trace: self.trace,
        };
        let reply = self.env.call(call);
        Ok(self.held(EGRESS_BYTES_MAX, reply).await.map(Into::into))
    }
}

impl output::Host for AgentState {
    fn write(&mut self, bytes: Vec<u8>) -> HostResult<()> {
        if self.is_http {
            let why = "the reply to an HTTP request is the body of its `wasi:http` response";
            return Ok(Err(Fault::Invalid(why.to_owned())));
        }
        let Some(listener) = self.listener.as_ref().filter(|_listener| self.is_call) else {
            let why = "a task has one result and no parts; write a blob and give its digest";
            return Ok(Err(Fault::Invalid(why.to_owned())));
        };
        if let Err(fault) = check_size("a part of a reply", bytes.len(), CALL_BYTES_MAX) {
            return Ok(Err(fault));
        }
        let streamed = self.streamed_bytes + u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if streamed > BLOB_BYTES_MAX {
            let why = format!("a reply has at most {BLOB_BYTES_MAX} bytes; give a blob's digest");
            return Ok(Err(Fault::Invalid(why)));
        }
        // Skip empty parts, which a chunked reader would take for the end of the stream.
        if bytes.is_empty() {
            return Ok(Ok(()));
        }
        let listener = Arc::clone(listener);
        if let Err(ms) = self.admit_output() {
            return Ok(Err(Fault::Unavailable(ms)));
        }
        let taken = listener(AgentUpdate::Chunk(bytes.into()));
        if taken.is_ok() {
            self.streamed_bytes = streamed;
        }
        Ok(taken.map_err(fault))
    }

    fn progress(&mut self, done_ppm: u32, note: String) -> wasmtime::Result<()> {
        let note = self.console.lock().redact(&note);
        let progress =
            Progress { done_ppm: done_ppm.min(1_000_000), note: clipped(note, NOTE_BYTES_MAX) };
        if let Some(attempt) = &self.attempt {
            attempt.on_progress(progress.clone());
        }

        let listener = self.listener.clone().filter(|_listener| !self.is_call);
        if let Some(listener) = listener
            && self.admit_output().is_ok()
        {
            // A lost report is superseded by the next one.
            listener(AgentUpdate::Progress(progress)).ok();
        }
        Ok(())
    }
}
