//! The log writer task: makes records and the last-signed position durable before votes are sent.
//!
//! Records accumulate during a write, so a slow disk gets fewer writes and no added delay.

use std::io;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender};
use quorate_bft::SignPosition;
use quorate_runtime::queue::Queue;
use quorate_storage::{Log, LogError, Record, SubmitError};
use quorate_types::{Disk, GroupId, Index, Term};

use crate::inbox::{Input, StopGuard};
use crate::last_signed::LastSigned;

/// Consecutive log records.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) first: u64,
    /// The records, in CBOR.
    pub(crate) records: Vec<Bytes>,
    /// The last position that these records sign.
    pub(crate) mark: Option<SignPosition>,
}

impl Batch {
    const fn next(&self) -> u64 {
        self.first + self.records.len() as u64
    }
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Log(#[from] std::sync::Arc<LogError>),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error("cannot write the last-signed file in the key directory: {0}")]
    LastSigned(#[from] io::Error),
    #[error("the log has stopped")]
    Ended,
}

/// Writes batches and reports progress until the queue closes. Any failure stops the replica.
pub(crate) async fn write<RT: AsyncRuntime, D: Disk>(
    log: Log<RT, D>,
    mut last_signed: LastSigned<D>,
    batches: Queue<Batch>,
    inputs: Queue<Input>,
) {
    let stop = StopGuard(inputs.clone());
    while let Some(mut batch) = batches.pop().await {
        while let Some(more) = batches.try_pop() {
            batch.records.extend(more.records);
            batch.mark = more.mark.or(batch.mark);
        }
        let next = batch.next();
        if let Err(error) = write_one(&log, &mut last_signed, batch).await {
            return stop.log_failure("persist this member's votes", &error);
        }
        inputs.push_always(Input::Durable(next - 1));
    }
}

async fn write_one<RT: AsyncRuntime, D: Disk>(
    log: &Log<RT, D>,
    last_signed: &mut LastSigned<D>,
    Batch { first, records, mark }: Batch,
) -> Result<(), WriteError> {
    let record = |(at, payload)| Record { index: Index(at), term: Term(0), payload };
    let records: Vec<Record> = (first..).zip(records).map(record).collect();
    let written = loop {
        let (done, written) = <RT::Oneshot as Oneshot>::channel();
        let done = move |result: Result<(), std::sync::Arc<LogError>>| drop(done.send(result));
        match log.append(GroupId::COUNCIL, records.clone(), done) {
            Ok(()) => break written,
            Err(SubmitError::Busy { .. } | SubmitError::Full { .. }) => {
                log.wait_for_capacity(&records).await
            }
            Err(error) => return Err(error.into()),
        }
    };
    written.await.map_err(|_ended| WriteError::Ended)??;
    // Written after the log, because a log that is behind this position counts as stale.
    if let Some(mark) = mark {
        last_signed.write(mark).await?;
    }
    Ok(())
}
