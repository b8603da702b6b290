//! Notes: the entries in which workers and the ledger record facts about a run, as opposed to the
//! handler's own steps and waits. Their names start with `$`.

use super::{ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryKind};

/// Maximum name of a note, bytes: that of an entry, with a prefix and a number.
pub const NAME_BYTES_MAX: usize = ENTRY_NAME_BYTES_MAX + 32;
/// Maximum value of a note, and cause of a failed step, bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 10;

/// `$running/STEP`: the step has been running for a while. Its result removes the note.
pub const RUNNING: &str = "$running/";
/// `$retry/N/STEP`: the sleep after the step's Nth failed try, from 0.
pub const RETRY: &str = "$retry/";
/// `$timer/NAME`: something outside the journal, such as a native timer, began this entry.
pub const TIMER: &str = "$timer/";
/// `$patch/N/NAME`: the Nth call of `patched` with this name, from 0, returned true.
pub const PATCH: &str = "$patch/";
/// A replay began new work without asking for a recorded step. The value is a message in JSON.
pub const DIVERGED: &str = "$diverged";
/// Written by the ledger: entries have been removed, so older copies of the journal are wrong.
pub const REWOUND: &str = "$rewound";
/// `$unread/NAME`, written by the ledger: a signal whose name the handler used for something else.
pub const UNREAD: &str = "$unread/";
/// `$tried/STEP`, written by the ledger: a try of the step has failed, and may have had its effect.
pub const TRIED: &str = "$tried/";
/// Written by the ledger: the entries before this note are from a worker that may have skipped some
/// of them in a replay, and that did not wait for the children that its handler never awaited.
pub const UPGRADED: &str = "$upgraded";
/// Written by the ledger: the handler was interrupted long ago, and must begin no further work.
pub const OVERDUE: &str = "$overdue";

/// `$failed/N/STEP`: N tries of the step have failed in this attempt. The value is the error. The
/// ledger keeps this in the task's record, and not in the journal.
pub const FAILED: &str = "$failed/";
/// `$save/PLACE/N`: the Nth save after the handler got the outcome with the `seq` PLACE.
pub const SAVE: &str = "$save/";
/// `$aborted/STEP`: a graceful cancel has aborted the step. The value has its events.
pub const ABORTED: &str = "$aborted/";
/// `$doubt/STEP`: the step has no result, but may have had its effect before a graceful cancel.
pub const DOUBT: &str = "$doubt/";
/// `$last-wait/NAME`: this signal or sleep was the handler's last outcome before its interruption.
/// The handler then asked for further work, and none of that is recorded.
pub const LAST_WAIT: &str = "$last-wait/";
/// `$once/STEP`: the step's function may start, and no later attempt may start it again. The value
/// identifies the attempt that wrote it. Only a retry from STEP removes the note.
pub const ONCE: &str = "$once/";
/// `$events/N`: the hashes of the events outside steps, from the Nth on.
pub const EVENTS: &str = "$events/";
/// `$overlap/STEP`: a plugin's step ended while another was running, which its replay cannot repeat.
/// Release 0.1.0 wrote one note without a step's name.
pub const OVERLAP: &str = "$overlap";

/// Whether an entry is a note.
pub fn is_note(name: &str) -> bool {
    name.starts_with('$') && name != ENTRY_CANCEL && name != ENTRY_INTERRUPTED
}

/// Whether this note shows that the handler has begun a step.
pub fn shows_step(name: &str) -> bool {
    [RUNNING, RETRY, FAILED, TRIED, ABORTED, ONCE].iter().any(|prefix| name.starts_with(prefix))
}

/// The kind with which a worker may write this note, if it may.
pub fn writable_kind(name: &str) -> Option<EntryKind> {
    if name.starts_with(RETRY) {
        return Some(EntryKind::Sleep);
    }
    let is_step = [RUNNING, TIMER, PATCH].iter().any(|prefix| name.starts_with(prefix));
    (is_step || name == DIVERGED).then_some(EntryKind::Step)
}

/// The step whose next try waits for this note.
pub fn retried_step(name: &str) -> Option<&str> {
    name.strip_prefix(RETRY)?.split_once('/').map(|(_number, step)| step)
}

/// Whether this is one of the notes about the run as a whole. Each has the kind of a step.
pub fn is_about_run(name: &str) -> bool {
    let prefixes = [FAILED, SAVE, ABORTED, DOUBT, LAST_WAIT, ONCE, EVENTS, OVERLAP];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The failed tries and the step of a [`FAILED`] note.
pub fn failed_step(name: &str) -> Option<(u32, &str)> {
    let (tries, step) = name.strip_prefix(FAILED)?.split_once('/')?;
    Some((tries.parse().ok()?, step))
}

/// The position of a [`SAVE`] note. A later save has a higher one.
pub fn save_position(name: &str) -> Option<(u64, u64)> {
    let (place, number) = name.strip_prefix(SAVE)?.split_once('/')?;
    Some((place.parse().ok()?, number.parse().ok()?))
}
