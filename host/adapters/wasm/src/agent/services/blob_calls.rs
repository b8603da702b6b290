//! The `quorate:host/blobs` interface: blob readers and writers, an agent's only file-like I/O.

use bytes::Bytes;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, RequestError};
use wasmtime::component::Resource;

use crate::agent::node::env::is_outage;
use crate::agent::store::arguments::fault;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::host::blobs;
use crate::agent::store::resources::{Reader, Writer};
use crate::agent::store::state::AgentState;
use crate::limits::READ_BYTES_MAX;

/// The delay of a task whose blob is unavailable: about the time that a server takes to restart.
const UNAVAILABLE_DELAY_MS: u64 = 5_000;

/// The answer to a blob that no reachable server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agent) enum OnOutage {
    /// The blob is the task's input.
    Defer,
    /// The guest chose the blob, and gets the error. A deferral would repeat its earlier effects.
    Report,
}

impl AgentState {
    /// Reads a blob, reserving its memory before fetching it.
    pub(in crate::agent) async fn read_held(
        &mut self,
        digest: Digest,
        on_outage: OnOutage,
    ) -> Result<Bytes, Fault> {
        let reported = self.read_or_defer(self.env.blob_bytes(digest), on_outage).await;
        let reported = reported.map_err(fault_of_blob)?;
        self.hold_bytes(reported)?;

        let read = self.read_or_defer(self.env.read_blob(digest), on_outage).await;
        let content =
            read.inspect_err(|_refusal| self.release_bytes(reported)).map_err(fault_of_blob)?;
        let size = length(content.len());
        if size != reported {
            // The reported size was unverified and turned out to be wrong.
            self.release_bytes(reported);
            self.hold_bytes(size)?;
        }
        Ok(content)
    }

    /// Awaits a read of a blob. If no reachable server has a required one, the task is deferred and
    /// this never returns, so that the guest cannot take the outage for a failure of its task.
    ///
    /// A call gets the error. So does a task that compares results, which cannot be deferred.
    pub(in crate::agent) async fn read_or_defer<T>(
        &mut self,
        read: ReplyFuture<Result<T, RequestError>>,
        on_outage: OnOutage,
    ) -> Result<T, RequestError> {
        let error = match read.await {
            Err(error) if on_outage == OnOutage::Defer && is_outage(&error) => error,
            answer => return answer,
        };
        if let Some(attempt) = self.attempt.clone() {
            attempt.defer(UNAVAILABLE_DELAY_MS, format!("waiting for a blob: {error}")).await;
        }
        Err(error)
    }
}

impl blobs::Host for AgentState {}

impl blobs::HostReader for AgentState {
    async fn open(&mut self, digest: String) -> wasmtime::Result<Result<Resource<Reader>, Fault>> {
        let Ok(digest) = digest.parse::<Digest>() else {
            return Ok(Err(Fault::Invalid("a digest is 64 hexadecimal digits".to_owned())));
        };

        let on_outage =
            if self.input_blob == Some(digest) { OnOutage::Defer } else { OnOutage::Report };
        Ok(match self.read_held(digest, on_outage).await {
            Ok(rest) => Ok(self.table.push(Reader { size: length(rest.len()), rest })?),
            Err(fault) => Err(fault),
        })
    }

    fn size(&mut self, reader: Resource<Reader>) -> wasmtime::Result<u64> {
        Ok(self.table.get(&reader)?.size)
    }

    fn read(
        &mut self,
        reader: Resource<Reader>,
        n: u32,
    ) -> wasmtime::Result<Result<Vec<u8>, Fault>> {
        let reader = self.table.get_mut(&reader)?;
        let wanted = usize::try_from(n).unwrap_or(usize::MAX).min(READ_BYTES_MAX);
        let chunk = reader.rest.split_to(wanted.min(reader.rest.len()));
        Ok(Ok(chunk.to_vec()))
    }

    fn drop(&mut self, reader: Resource<Reader>) -> wasmtime::Result<()> {
        let reader = self.table.delete(reader)?;
        self.release_bytes(reader.size);
        Ok(())
    }
}

impl blobs::HostWriter for AgentState {
    fn create(&mut self) -> wasmtime::Result<Result<Resource<Writer>, Fault>> {
        Ok(Ok(self.table.push(Writer::default())?))
    }

    fn write(
        &mut self,
        writer: Resource<Writer>,
        bytes: Vec<u8>,
    ) -> wasmtime::Result<Result<(), Fault>> {
        let written = length(self.table.get(&writer)?.content.len());
        if written.saturating_add(length(bytes.len())) > BLOB_BYTES_MAX {
            return Ok(Err(Fault::Invalid(format!("a blob has at most {BLOB_BYTES_MAX} bytes"))));
        }
        if let Err(fault) = self.hold_bytes(length(bytes.len())) {
            return Ok(Err(fault));
        }
        self.table.get_mut(&writer)?.content.extend_from_slice(&bytes);
        Ok(Ok(()))
    }

    async fn finish(
        &mut self,
        writer: Resource<Writer>,
    ) -> wasmtime::Result<Result<String, Fault>> {
        let content = Bytes::from(self.table.delete(writer)?.content);
        let size = length(content.len());
        let stored = self.env.write_blob(content).await;
        self.release_bytes(size);
        Ok(stored.map(|digest| digest.to_string()).map_err(fault_of_blob))
    }

    fn drop(&mut self, writer: Resource<Writer>) -> wasmtime::Result<()> {
        let writer = self.table.delete(writer)?;
        self.release_bytes(length(writer.content.len()));
        Ok(())
    }
}

/// Like `fault`, but a missing blob is retryable because it may still arrive.
fn fault_of_blob(error: RequestError) -> Fault {
    if matches!(error, RequestError::NotFound(_)) {
        return Fault::Internal(error.to_string());
    }
    fault(error)
}

fn length(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
