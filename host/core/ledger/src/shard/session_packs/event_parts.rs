//! Divides a session's events in memory into the parts that may move to disk.
//!
//! Short turns share a part. A long turn is cut into pieces, which move even while it runs. Its last
//! piece stays until the turn has ended for good.

use std::mem::take;
use std::time::Duration;

use quorate_types::service::StreamId;

use super::may_run;
use crate::shard::sessions::Session;
use crate::shard::streams::{Run, Streams};
use crate::shard::tasks::Tasks;

/// A part ends with the turn that reaches this size, and a piece with the run that does.
const PART_BYTES: u64 = 256 << 10;

/// No part is empty. `memory_max` is the memory that all sessions of the shard should have.
pub(super) fn event_parts<'a>(
    streams: &'a Streams,
    tasks: &Tasks,
    session: &Session,
    memory_max: u64,
) -> Vec<Vec<&'a Run>> {
    let id = StreamId::Session(session.id.clone());
    let open_block = streams.open_block(session.current.and_then(|turn| tasks.get(turn)));
    let mut parts = Parts::new(streams.get(&id).and_then(|stream| streams.retention_ms(stream)));

    let runs = Vec::from_iter(streams.runs(&id, 0));
    for section in runs.split_inclusive(|run| run.ends_turn() || run.stub().is_some()) {
        let (precedes_stub, mut turn) = match section {
            [turn @ .., last] if last.stub().is_some() => (true, turn),
            turn => (false, turn),
        };

        // The runs before a stub have no end that they could move with.
        if streams.keeps_events() && (precedes_stub || memory(turn) > PART_BYTES.min(memory_max)) {
            let mut pieces = pieces(turn, PART_BYTES.min(memory_max), open_block);
            turn = if precedes_stub { &[] } else { pieces.pop().unwrap_or_default() };
            pieces.into_iter().for_each(|piece| parts.add_piece(piece));
        }

        let has_ended = |run: &&Run| run.ends_turn() && !may_run(session, tasks, run.task);
        if turn.last().is_some_and(has_ended) {
            parts.add_turn(turn);
        } else {
            parts.close();
        }
    }

    parts.close();
    parts.closed
}

fn memory(runs: &[&Run]) -> u64 {
    runs.iter().map(|run| run.memory()).sum()
}

/// Cuts a turn by size, and wherever its running attempt may yet store events.
fn pieces<'t, 'a>(turn: &'t [&'a Run], piece_bytes: u64, open_block: u64) -> Vec<&'t [&'a Run]> {
    let mut bytes = 0;
    let pieces = turn.chunk_by(|run, next| {
        bytes += run.memory();
        let has_space = bytes < piece_bytes || next.ends_turn();
        let continues = has_space && run.is_sealed_to(next, open_block);
        if !continues {
            bytes = 0;
        }
        continues
    });
    pieces.collect()
}

struct Parts<'a> {
    /// A part expires with its last event, so its first outlives the retention by this much.
    span_max: Option<Duration>,
    closed: Vec<Vec<&'a Run>>,
    /// The turns of the next part, and their memory.
    open: Vec<&'a Run>,
    open_bytes: u64,
}

impl<'a> Parts<'a> {
    fn new(retention_ms: Option<u64>) -> Self {
        let span_max = retention_ms.map(|ms| Duration::from_millis(ms / 8));
        Self { span_max, closed: Vec::new(), open: Vec::new(), open_bytes: 0 }
    }

    fn add_turn(&mut self, turn: &[&'a Run]) {
        let until = self.open.first().zip(self.span_max).map(|(first, span)| first.at + span);
        let is_late = until.is_some_and(|until| turn.iter().any(|run| run.at > until));
        if is_late || self.open_bytes >= PART_BYTES {
            self.close();
        }

        self.open.extend(turn);
        self.open_bytes += memory(turn);
    }

    fn add_piece(&mut self, piece: &[&'a Run]) {
        self.close();
        self.closed.push(piece.to_vec());
    }

    fn close(&mut self) {
        let turns = take(&mut self.open);
        self.open_bytes = 0;
        // A single run is the end of a turn without events, which is smaller than its stub would be.
        if turns.len() > 1 {
            self.closed.push(turns);
        }
    }
}
