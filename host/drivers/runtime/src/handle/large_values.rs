//! Stores the large values of steps as blobs, when their shard has no memory left for them.

use openraft_rt::AsyncRuntime;
use quorate_ledger::{large_step_value, large_values_refusal};
use quorate_types::service::{ReplyFuture, WorkflowRequest};
use quorate_types::workflow::{EntryContent, JournalWrite};
use quorate_types::{Disk, Network, Payload, Request};

use super::{Handle, Response};

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    /// Sends a request to the kernel. A journal write may be sent a second time, with blobs.
    pub(super) fn submit(&self, request: Request, deadline_ms: u64) -> ReplyFuture<Response> {
        if let Request::Workflow(WorkflowRequest::Write(write)) = &request
            && write.entries.iter().any(|entry| large_step_value(entry).is_some())
        {
            return self.write_large_values(write.clone(), deadline_ms);
        }
        self.submitter().request(request, deadline_ms)
    }

    fn write_large_values(
        &self,
        mut write: JournalWrite,
        deadline_ms: u64,
    ) -> ReplyFuture<Response> {
        let request = |write| Request::Workflow(WorkflowRequest::Write(write));
        let inline = self.submitter().request(request(write.clone()), deadline_ms);
        let submitter = self.submitter();
        let blobs = self.parts.blobs.clone();

        Box::pin(async move {
            match inline.await {
                Err(error) if error == large_values_refusal() => {}
                response => return response,
            }

            for entry in &mut write.entries {
                if let Some(value) = large_step_value(entry).cloned()
                    && let EntryContent::Step { result, .. } = &mut entry.content
                {
                    let size = value.len() as u64;
                    let digest = blobs.put_for_agent(value).await?;
                    *result = Ok(Payload::Blob { digest, size });
                }
            }
            submitter.request(request(write), deadline_ms).await
        })
    }
}
