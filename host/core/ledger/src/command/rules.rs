//! The rules that an operation carries, where several commands become the same operation.
//!
//! The [table](super::table) chooses them for each command. The state machines ask for a rule by
//! its meaning, and never for the command or the feature level that it came from.

/// The treatment of a task whose idempotency key belongs to a graph.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GraphKeys {
    /// The task passes for a repetition of the graph's first task.
    Shared,
    /// The task is a conflict.
    Exclusive,
}

/// The treatment of a task with a journal, if its result or state exceeds a cap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFull {
    Fail,
    Defer,
}

/// The finished task that goes first when there are too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The one whose retention ends first. The eviction is not counted.
    Earliest,
    /// The one whose retention ends first within the namespace that has the most.
    FromLargest,
}

/// The rules of a cancel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CancelKind {
    /// Records nothing in the task. With a grace period, it wakes only a suspended task.
    Plain,
    /// With a grace period, it records how the cancel ends, and also wakes a task that is paused or
    /// waits for its next attempt.
    Graceful,
    /// A graceful cancel that never runs out of time, and whose compensation can pause. It is
    /// tentative for a running task that has not shown a step yet.
    Unlimited,
    /// A graceful cancel whose grace period counts from the end of the running steps.
    Stop,
    /// A stop that lets a handler run even if it has recorded nothing, so that it can keep its
    /// message.
    StopAndRun,
}

impl CancelKind {
    pub(crate) const fn is_stop(self) -> bool {
        matches!(self, Self::Stop | Self::StopAndRun)
    }
}

/// The notes that a write may add to a journal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notes {
    None,
    /// All but those for which `note::is_about_run` holds.
    ExceptAboutRun,
    All,
}

/// The treatment of a write while memory is short, or a cap on blobs is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    /// Large values of steps have to be blobs while memory is short.
    Usual,
    /// Large values may stay inline until all entries are refused.
    InlineUntilFull,
    /// The writer is about to exit, and a step whose result is refused would run again.
    Leaving,
}

/// The rules of a write to a journal. Only superseded commands switch a usual rule off.
#[derive(Clone, Copy)]
pub(crate) struct WriteRules {
    pub(crate) notes: Notes,
    pub(crate) space: Space,
    /// The memory of the shard's journals refuses no entry. Only one run at a time gets this.
    pub(crate) exceeds_memory: bool,
    /// A new entry replaces its `$running` note, and an early signal with its name.
    pub(crate) makes_way: bool,
    /// Notes and early signals do not count against the handler's limits.
    pub(crate) has_separate_limits: bool,
    /// The ledger sets `began_after` in notes, and in entries other than steps.
    pub(crate) records_order: bool,
    /// An attached child is cancelled at once if its writer has not read the parent's cancel.
    pub(crate) cancels_late_children: bool,
    /// Sends are checked against the limits of the sessions in this shard.
    pub(crate) checks_receivers: bool,
    /// A wait records the time at which it began.
    pub(crate) records_wait_start: bool,
    /// A new child records all of its ancestors.
    pub(crate) records_ancestors: bool,
}

impl WriteRules {
    pub(super) const USUAL: Self = Self {
        notes: Notes::All,
        space: Space::Usual,
        exceeds_memory: false,
        makes_way: true,
        has_separate_limits: true,
        records_order: true,
        cancels_late_children: true,
        checks_receivers: true,
        records_wait_start: true,
        records_ancestors: true,
    };

    pub(super) const LEAVING: Self = Self { space: Space::Leaving, ..Self::USUAL };

    pub(super) const BEYOND_LIMIT: Self = Self { exceeds_memory: true, ..Self::USUAL };

    /// The rules of `WriteJournalV2`.
    pub(super) const V2: Self = Self {
        notes: Notes::ExceptAboutRun,
        space: Space::InlineUntilFull,
        checks_receivers: false,
        records_wait_start: false,
        records_ancestors: false,
        ..Self::USUAL
    };

    /// The rules of `WriteJournalV1`.
    pub(super) const V1: Self = Self {
        notes: Notes::None,
        makes_way: false,
        has_separate_limits: false,
        records_order: false,
        cancels_late_children: false,
        ..Self::V2
    };
}
