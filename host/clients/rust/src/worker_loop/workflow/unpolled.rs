//! Notices a step that the function has created but never awaited, so that it never ran.

use super::run::Run;
use crate::worker_loop::job::Job;

/// The name of a step or a send whose future has yet to be polled.
pub(super) struct Unpolled<'a> {
    name: String,
    /// The run, and its number of detours when the future was created.
    created: Option<(&'a Run, u64)>,
}

impl<'a> Unpolled<'a> {
    pub(super) fn new(job: &'a Job, name: String) -> Self {
        let created =
            job.run.as_deref().and_then(|run| Some((run, run.with(|run| run.detours()).ok()?)));
        Self { name, created }
    }

    /// Call this in the first poll.
    pub(super) fn into_name(mut self) -> String {
        self.created = None;
        std::mem::take(&mut self.name)
    }
}

impl Drop for Unpolled<'_> {
    fn drop(&mut self) {
        if let Some((run, detours)) = self.created {
            run.with(|run| run.on_never_awaited(std::mem::take(&mut self.name), detours)).ok();
        }
    }
}
