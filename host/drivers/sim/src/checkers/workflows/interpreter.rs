//! Computes a workflow's result in one sequential pass, with no replay and no recorded value.
//!
//! Only the outcomes of races come from the run: whether a signal timed out, which child ended
//! first, and whether a task completed at all.

use quorate_types::TaskId;
use quorate_types::workflow::EntryKind;

use super::Workflows;
use super::program::{NO_VALUE, Op, Program, mix, signal_number, step_number};

/// The result of `program` as `task`, or `None` if the task cannot have completed.
pub(super) fn interpret(run: &Workflows, task: TaskId, program: Program) -> Option<u64> {
    let journal = &run.records.get(&task)?.journal;
    let child = |name: &String| run.children.get(&(task, name.clone())).copied();
    let mut state = program.seed;
    for (name, op) in program.ops() {
        match op {
            Op::Step => state = mix(state, step_number(state)),
            Op::Sleep { .. } | Op::Signal { .. } => {
                let entry = journal.get(&name).filter(|entry| entry.settled.is_some())?;
                let has_arrived = entry.kind == EntryKind::Signal && !entry.timed_out;
                state = mix(state, if has_arrived { signal_number(task) } else { NO_VALUE });
            }
            Op::All(children) => {
                for (name, program) in &children {
                    state = mix(state, outcome(run, child(name)?, *program)?);
                }
            }
            Op::First(children) => {
                let ended = children.iter().filter_map(|(name, program)| {
                    let id = child(name)?;
                    Some((run.records.get(&id)?.end?.order, id, *program))
                });
                let (_order, first, program) = ended.min_by_key(|(order, ..)| *order)?;
                state = mix(state, outcome(run, first, program)?);
            }
            Op::Spawn { .. } => _ = child(&name)?,
            Op::Fail => return None,
        }
    }
    for entry in journal.entries().filter(|entry| entry.kind == EntryKind::Dependency) {
        let id = entry.task?;
        let earlier = run.records.get(&id)?;
        earlier.end.filter(|end| end.is_completed)?;
        state = mix(state, interpret(run, id, earlier.program)?);
    }
    Some(state)
}

/// The number that a parent observes for a child, or `None` if the child has not ended.
fn outcome(run: &Workflows, task: TaskId, program: Program) -> Option<u64> {
    let end = run.records.get(&task)?.end?;
    if end.is_completed { interpret(run, task, program) } else { Some(NO_VALUE) }
}
