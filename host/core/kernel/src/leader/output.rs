//! The progress and streamed output of the tasks that external workers run.
//!
//! Both exist only in the memory of the shard's leader, while the task runs or waits between its
//! steps. Losing them loses nothing: the next report replaces the progress, and the output is the
//! start of the result, from which a reader gets whatever it has missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::worker::{OutputPart, OutputPosition};
use quorate_types::{GroupId, Reply, RequestError, TaskId, Time, Token};

use crate::context::{Ctx, lease_ended};
use crate::message::{OutputRequest, PendingId};

/// The output kept for each task: the largest chunk, which fits a frame. Older bytes are dropped.
const TASK_BYTES_MAX: usize = CALL_BYTES_MAX;
/// The output kept for all tasks. Beyond it, waiting tasks lose theirs, and then a task's output
/// goes only to readers that wait for it.
const TOTAL_BYTES_MAX: usize = 128 << 20;
/// A read without output ends after this long, so that the reads of departed clients do not pile up.
const READ_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Attempt {
    number: u32,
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

    /// The output that directly follows a reader's position, if there is any.
    fn after(&self, position: OutputPosition) -> Option<(u32, OutputPart)> {
        let offset = position.offset_in(self.number);
        let skipped = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        (skipped < self.recent.len()).then(|| {
            let bytes: Vec<u8> = self.recent.range(skipped..).copied().collect();
            (self.number, OutputPart { offset, bytes: bytes.into() })
        })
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
    readers: BTreeMap<(TaskId, PendingId), OutputPosition>,
    read_deadlines: Deadlines<(TaskId, PendingId)>,
}

impl LiveOutput {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.read_deadlines.earliest()
    }

    pub(super) fn serve(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        task: TaskId,
        request: OutputRequest,
    ) {
        let known = self.attempts.get(&task);
        let written = match request {
            OutputRequest::ReadProgress => {
                return cx.reply(id, Reply::Progress(known.and_then(|one| one.progress.clone())));
            }
            OutputRequest::Read(position) => {
                if let found @ Some(_) = known.and_then(|attempt| attempt.after(position)) {
                    return cx.reply(id, Reply::Output(found));
                }
                self.readers.insert((task, id), position);
                return self.read_deadlines.set((task, id), cx.now.mono + READ_WAIT);
            }
            OutputRequest::SetProgress(token, progress) => attempt_number(cx, task, token)
                .map(|_number| self.attempts.entry(task).or_default().progress = Some(progress)),
            OutputRequest::Write(token, part) => self.write(cx, task, token, &part),
        };
        match written {
            Ok(()) => cx.reply(id, Reply::Done),
            Err(error) => cx.reject(id, error),
        }
    }

    fn write(
        &mut self,
        cx: &mut Ctx<'_>,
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
        attempt.append(part);
        let waiting = self.readers.range((task, PendingId::MIN)..=(task, PendingId::MAX));
        let served: Vec<_> =
            waiting.filter_map(|(key, position)| Some((*key, attempt.after(*position)?))).collect();
        for (key, found) in served {
            self.readers.remove(&key);
            self.read_deadlines.cancel(key);
            cx.reply(key.1, Reply::Output(Some(found)));
        }
        self.total_bytes -= before;
        if self.total_bytes + attempt.recent.len() > TOTAL_BYTES_MAX {
            attempt.keep_last(0);
            attempt.recent.shrink_to_fit();
        }
        self.total_bytes += attempt.recent.len();
        Ok(())
    }

    pub(super) fn on_task_event(&mut self, cx: &Ctx<'_>, task: TaskId) {
        let Some(attempt) = self.attempts.get(&task) else { return };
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
    pub(super) fn abandon(&mut self, cx: &Ctx<'_>, group: GroupId) {
        let in_shard = |task: &TaskId| cx.config.layout.group_of_task(*task) == Some(group);
        let tasks: Vec<_> = self.attempts.keys().copied().filter(in_shard).collect();
        tasks.into_iter().for_each(|task| self.forget(task));
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        while let Some(key) = self.read_deadlines.pop_expired(cx.now.mono) {
            self.readers.remove(&key);
            cx.reply(key.1, Reply::Output(None));
        }
    }
}
