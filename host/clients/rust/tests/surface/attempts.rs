//! The items for progress, streamed output and retrying later.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{CallStream, Client, ClientError, Job, JobError, OutputEvent, TaskOutput};
use quorate_types::http::{Exchange, ReplyEnd};
use quorate_types::progress::Progress;
use quorate_types::view::TaskView;
use quorate_types::worker::WorkerCallId;
use quorate_types::{AgentId, PolicyEpoch, TaskId, Token};

use crate::Serde;

traits! {
    [Clone + Debug + Eq + Send + Sync] OutputEvent;
    [Copy + Debug + Eq + Serde + Send + Sync] ReplyEnd;
    [Debug + Send + Sync] TaskOutput;
}

structs! {
    ReplyEnd { agent: AgentId, policy_epoch: PolicyEpoch, attempts: u32 }
}

fields! {
    Exchange { max_leases: Option<u32>, max_calls: Option<u32> }
}

variants! {
    OutputEvent { Chunk { attempt: u32, offset: u64, data: Bytes }, End { 0: Box<TaskView> } }
}

functions! {
    fn ClientError::is_too_large_for_proxy(&ClientError) -> bool;
    fn Job::progress(&Job, f64, &str) -> Result<(), JobError>;
    fn JobError::retry_later(Duration) -> JobError;
}

functions! {
    const fn CallStream::end(&CallStream) -> Option<ReplyEnd>;
}

functions! {
    async fn Client::defer(&Client, TaskId, Token, Duration, &str) -> Result<(), ClientError>;
    async fn Client::defer_call(&Client, WorkerCallId, Duration, &str) -> Result<(), ClientError>;
    async fn Client::follow(&Client, TaskId) -> Result<TaskOutput, ClientError>;
    async fn Client::reply_from(&Client, WorkerCallId, u64, Bytes) -> Result<(), ClientError>;
    async fn Client::report_progress(&Client, TaskId, Token, &Progress) -> Result<(), ClientError>;
    async fn Client::write_call_output(&Client, WorkerCallId, u64, Bytes)
        -> Result<(), ClientError>;
    async fn Client::write_output(&Client, TaskId, Token, u64, Bytes) -> Result<(), ClientError>;
    async fn Job::write(&Job, String) -> Result<(), JobError>;
    async fn TaskOutput::next(&mut TaskOutput) -> Option<Result<OutputEvent, ClientError>>;
}
