//! The progress and streamed output of the tasks that external workers run.
//!
//! Both exist only in the memory of the shard's leader, while the task runs or waits between its
//! steps. Losing them loses nothing: the next report replaces the progress, and the output is the
//! start of the result, from which a reader gets whatever it has missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::service::Page;
use quorate_types::worker::{OutputPart, OutputPosition};
use quorate_types::{GroupId, Reply, RequestError, TaskId, Token};

use crate::context::{Ctx, lease_ended};
use crate::message::{OutputRequest, PendingId};

/// The output kept for each task: the largest chunk, which fits a frame. Older bytes are dropped.
const TASK_BYTES_MAX: usize = CALL_BYTES_MAX;
/// The output kept for all tasks. Beyond it, waiting tasks lose theirs, and then a task's output
/// goes only to readers that wait for it.
const TOTAL_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Default)]
struct Attempt {
    number: u32,
    /// The lease under which the worker last reported.
    token: Option<Token>,
    progress: Option<Progress>,
    /// The offset of the first byte of `recent`.
    start: u64,
    recent: VecDeque<u8>,
}

impl Attempt {
    fn end(&self) -> u64 {
        self.start + u64::try_from(self.recent.len()).unwrap_or(0)
    }

    fn append(&mut self, part: &OutputPart) {
        let new = part.since(self.end()).unwrap_or_else(|| {
            // The bytes in between went to an earlier leader.
            (self.start, self.recent) = (part.offset, VecDeque::new());
            part.bytes.clone()
        });
        self.keep_last(TASK_BYTES_MAX.saturating_sub(new.len()));
        self.recent.extend(new.iter());
    }

    fn keep_last(&mut self, bytes: usize) {
        let dropped = self.recent.len().saturating_sub(bytes);
        self.recent.drain(..dropped);
        self.start += u64::try_from(dropped).unwrap_or(0);
    }
}

fn attempt_number(cx: &Ctx<'_>, task: TaskId, token: Token) -> Result<u32, RequestError> {
    let lease = cx.view.lease(task).filter(|lease| lease.token == token);
    Ok(lease.ok_or_else(|| lease_ended(task, token))?.attempt)
}

#[derive(Debug, Default)]
pub(super) struct LiveOutput {
    attempts: BTreeMap<TaskId, Attempt>,
    total_bytes: usize,
    /// The tasks whose output is from an attempt that has suspended.
    waiting: BTreeSet<TaskId>,
    /// The tasks whose output is beyond the limit, and stays only until the end of the step.
    overflow: Vec<TaskId>,
}

impl LiveOutput {
    /// All the output that directly follows a reader's position. The next chunk can replace any
    /// that a page leaves out.
    pub(super) fn after(&self, task: TaskId, position: OutputPosition) -> Option<Page> {
        // A deposed leader may still have an earlier attempt.
        let attempt = self.attempts.get(&task).filter(|it| it.number >= position.attempt)?;
        let offset = position.offset_in(attempt.number);
        let skipped = usize::try_from(offset.checked_sub(attempt.start)?).ok()?;
        if skipped >= attempt.recent.len() {
            return None;
        }

        let bytes: Vec<u8> = attempt.recent.range(skipped..).copied().collect();
        Some(Page::Output(attempt.number, OutputPart { offset, bytes: bytes.into() }))
    }

    pub(super) fn serve(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        task: TaskId,
        request: OutputRequest,
    ) {
        let written = match request {
            OutputRequest::ReadProgress => {
                let progress = self.attempts.get(&task).and_then(|one| one.progress.clone());
                return cx.reply(id, Reply::Progress(progress));
            }
            OutputRequest::SetProgress(token, progress) => {
                attempt_number(cx, task, token).map(|_number| {
                    let attempt = self.attempts.entry(task).or_default();
                    attempt.token = Some(token);
                    attempt.progress = Some(progress);
                })
            }
            OutputRequest::Write(token, part) => self.write(cx, task, token, &part),
        };
        match written {
            Ok(()) => cx.reply(id, Reply::Done),
            Err(error) => cx.reject(id, error),
        }
    }

    fn write(
        &mut self,
        cx: &Ctx<'_>,
        task: TaskId,
        token: Token,
        part: &OutputPart,
    ) -> Result<(), RequestError> {
        let number = attempt_number(cx, task, token)?;
        self.waiting.remove(&task);
        while self.total_bytes + part.bytes.len() > TOTAL_BYTES_MAX
            && let Some(oldest) = self.waiting.first().copied()
        {
            self.forget(oldest);
        }

        let attempt = self.attempts.entry(task).or_default();
        let before = attempt.recent.len();
        if attempt.number != number {
            *attempt = Attempt { number, progress: attempt.progress.take(), ..Attempt::default() };
        }
        attempt.token = Some(token);
        attempt.append(part);

        self.total_bytes = self.total_bytes - before + attempt.recent.len();
        if self.total_bytes > TOTAL_BYTES_MAX {
            self.overflow.push(task);
        }
        Ok(())
    }

    /// Drops the output that is beyond the limit, once its readers have had their chance.
    pub(super) fn drop_overflow(&mut self) {
        for task in self.overflow.drain(..) {
            let Some(attempt) = self.attempts.get_mut(&task) else { continue };
            self.total_bytes -= attempt.recent.len();
            attempt.keep_last(0);
            attempt.recent.shrink_to_fit();
        }
    }

    pub(super) fn on_task_event(&mut self, cx: &Ctx<'_>, task: TaskId) {
        let Some(attempt) = self.attempts.get(&task) else { return };
        // The view may be ahead of the events, so the worker can report before its lease's event.
        if cx.view.lease(task).is_some_and(|lease| Some(lease.token) == attempt.token) {
            return;
        }

        if !cx.view.shard_of(task).is_some_and(|shard| shard.is_between_steps(task)) {
            self.forget(task);
        } else if !attempt.recent.is_empty() {
            self.waiting.insert(task);
        }
    }

    fn forget(&mut self, task: TaskId) {
        self.waiting.remove(&task);
        self.total_bytes -= self.attempts.remove(&task).map_or(0, |attempt| attempt.recent.len());
    }

    /// Forgets the tasks of a shard that this node no longer leads.
    pub(super) fn forget_group(&mut self, cx: &Ctx<'_>, group: GroupId) {
        let in_shard = |task: &TaskId| cx.config.layout.group_of_task(*task) == Some(group);
        let tasks: Vec<_> = self.attempts.keys().copied().filter(in_shard).collect();
        tasks.into_iter().for_each(|task| self.forget(task));
    }
}
