//! How much of its thread a policy takes.
//!
//! Policies answer on the thread of their node's log, and fuel is no time: a load that misses every cache
//! costs as much of it as an addition. So a call that lasts is cut by the time that it computes, and calls
//! that are each short are counted together: whoever is at work at nearly every tick of the engine's clock
//! leaves the thread to nobody else. A call that waits for a processor which others have has done no wrong.

use std::sync::{Mutex, PoisonError};

use wasmtime::{StoreContextMut, Trap, UpdateDeadline};

use crate::engine::POLICY_TICK;
use crate::grown::Grown;

/// Ticks that are looked at together: less than a follower waits for its leader.
const WINDOW_TICKS: u64 = 10;
/// At so many of them others may find it at work.
const MET_MAX: u64 = 7;
/// One call counts for so many at most: beyond that it has waited, or is cut by itself.
const CALL_TICKS_MAX: u64 = 2;

/// What all instances of a component have taken of late.
#[derive(Debug, Default)]
pub(crate) struct Share(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    /// The tick with which it began.
    begun: u64,
    /// How many ticks have met it at work since.
    met: u64,
}

impl Share {
    /// A call was at work from one tick to a later one. Whether that is too much by now.
    #[cold]
    pub(crate) fn is_too_much(&self, from: u64, to: u64) -> bool {
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if to.saturating_sub(window.begun) > WINDOW_TICKS {
            *window = Window { begun: from, met: 0 };
        }
        window.met += to.saturating_sub(from).min(CALL_TICKS_MAX);
        let is_too_much = window.met > MET_MAX;
        if is_too_much {
            window.met = 0;
        }
        is_too_much
    }
}

/// Called when a call has met its net, and at each tick from then on: cuts it where it computes.
pub(crate) fn judge(mut store: StoreContextMut<'_, Grown>) -> wasmtime::Result<UpdateDeadline> {
    let Some(now) = computed_ns() else { return Err(Trap::Interrupt.into()) };
    let late_since = *store.data_mut().late_since.get_or_insert(now);
    if u128::from(now - late_since) * 2 >= POLICY_TICK.as_nanos() {
        return Err(Trap::Interrupt.into());
    }
    Ok(UpdateDeadline::Continue(1))
}

/// CPU time that this thread has used, in nanoseconds.
#[cfg(target_os = "linux")]
fn computed_ns() -> Option<u64> {
    let counted = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    counted.split_ascii_whitespace().next()?.parse().ok()
}

/// Unknown without `/proc`, so a call is interrupted as soon as its wall-clock deadline passes.
#[cfg(not(target_os = "linux"))]
fn computed_ns() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_met_at_nearly_every_tick_takes_too_much() {
        let share = Share::default();
        let times = |calls: &[(u64, u64)]| {
            calls.iter().filter(|(from, to)| share.is_too_much(*from, *to)).count()
        };
        let busy: Vec<_> = (100..108).map(|tick| (tick, tick + 1)).collect();
        assert_eq!(times(&busy), 1);
        let half: Vec<_> = (200..300).step_by(2).map(|tick| (tick, tick + 1)).collect();
        assert_eq!(times(&half), 0, "half of the thread is left");
        assert_eq!(times(&[(400, 490), (500, 590), (600, 690)]), 0, "it has waited, not computed");
    }

    #[test]
    fn a_thread_that_computes_is_seen_to() {
        let begun = computed_ns().expect("on Linux");
        let mut sum = 0_u64;
        while computed_ns().expect("on Linux") < begun + 5_000_000 {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(sum > 0);
    }
}
