//! Limits the share of its thread that a policy may use.
//!
//! Policies run on the node's event loop, and fuel does not measure time: a cache-missing load
//! costs as much fuel as an addition. A long call is therefore interrupted based on its CPU time.
//! Short calls are sampled together: a policy that is running at nearly every epoch tick is
//! starving the event loop. Time spent descheduled does not count against a call.

use std::time::Duration;

use parking_lot::Mutex;
use wasmtime::{StoreContextMut, Trap, UpdateDeadline};

use crate::engine::POLICY_TICK;
use crate::policy::state::PolicyState;

/// Length of the sampling window, which is shorter than an election timeout.
const WINDOW_TICKS: u64 = 10;
/// Maximum number of ticks per window at which the policy may be running.
const SAMPLES_MAX: u64 = 7;
/// Cap on the ticks charged to one call. A longer call was descheduled or hits its own timeout.
const CALL_TICKS_MAX: u64 = 2;
/// A longer timeout outlasts any stall of a working machine.
const STALL_MAX: Duration = Duration::from_secs(1);
const TRIAL_REPEATS: u32 = 2;

/// Recent CPU use of all instances of one component.
#[derive(Debug, Default)]
pub(crate) struct CpuShare(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    started: u64,
    /// Ticks in this window at which the policy was running.
    samples: u64,
}

impl CpuShare {
    /// Records a call that ran from tick `from` to `to`. Returns whether the limit is now exceeded.
    #[cold]
    pub(crate) fn exceeds_share(&self, from: u64, to: u64) -> bool {
        let mut window = self.0.lock();
        if to.saturating_sub(window.started) > WINDOW_TICKS {
            *window = Window { started: from, samples: 0 };
        }
        window.samples += to.saturating_sub(from).min(CALL_TICKS_MAX);
        let exceeds_share = window.samples > SAMPLES_MAX;
        if exceeds_share {
            window.samples = 0;
        }
        exceeds_share
    }
}

/// Runs when a call times out and on each later tick. Interrupts the call if it is using the CPU.
pub(crate) fn on_epoch_deadline(
    mut store: StoreContextMut<'_, PolicyState>,
) -> wasmtime::Result<UpdateDeadline> {
    let Some(now) = thread_cpu_ns() else { return Err(Trap::Interrupt.into()) };
    let late_since = *store.data_mut().late_since.get_or_insert(now);
    if u128::from(now.saturating_sub(late_since)) * 2 >= POLICY_TICK.as_nanos() {
        return Err(Trap::Interrupt.into());
    }
    Ok(UpdateDeadline::Continue(1))
}

/// Returns the thread's CPU time at which a call that starts now is late. Such a call gets all of
/// `timeout`, however long it is descheduled. Reading that clock is too slow for every decision.
pub(crate) fn cpu_deadline(timeout: Duration) -> Option<u64> {
    thread_cpu_ns()?.checked_add(u64::try_from(timeout.as_nanos()).ok()?)
}

/// Runs a trial of a policy, and repeats a failed one if its calls have a short `timeout`. CPU time
/// includes page faults, of which one can outlast that timeout on a virtual machine. A trial is
/// otherwise deterministic, so a policy's own fault recurs.
pub(crate) fn repeat_trial<T, E>(
    timeout: Option<Duration>,
    mut trial: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let is_short = timeout.is_some_and(|timeout| timeout < STALL_MAX);
    let repeats = if is_short { TRIAL_REPEATS } else { 0 };
    (0..repeats).fold(trial(), |outcome, _repeat| outcome.or_else(|_error| trial()))
}

#[cfg(target_os = "linux")]
fn thread_cpu_ns() -> Option<u64> {
    let counted = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    counted.split_ascii_whitespace().next()?.parse().ok()
}

/// Unknown without `/proc`, so a call is interrupted as soon as its wall-clock deadline passes.
#[cfg(not(target_os = "linux"))]
fn thread_cpu_ns() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_at_most_ticks_exceeds_share() {
        let share = CpuShare::default();
        let times = |calls: &[(u64, u64)]| {
            calls.iter().filter(|(from, to)| share.exceeds_share(*from, *to)).count()
        };
        let busy: Vec<_> = (100..108).map(|tick| (tick, tick + 1)).collect();
        assert_eq!(times(&busy), 1);
        let half: Vec<_> = (200..300).step_by(2).map(|tick| (tick, tick + 1)).collect();
        assert_eq!(times(&half), 0, "half of the thread is left");
        assert_eq!(times(&[(400, 490), (500, 590), (600, 690)]), 0, "descheduled, not busy");
    }

    #[test]
    fn trial_with_a_short_timeout_survives_two_stalls() {
        let run = |timeout_ms, stalls| {
            let mut runs = 0;
            repeat_trial(Some(Duration::from_millis(timeout_ms)), || {
                runs += 1;
                if runs > stalls { Ok(runs) } else { Err(runs) }
            })
        };
        assert_eq!(
            [run(20, 0), run(20, 2), run(20, 3), run(2_000, 1)],
            [Ok(1), Ok(3), Err(3), Err(1)]
        );
    }

    #[test]
    fn thread_cpu_time_advances() {
        let started = thread_cpu_ns().expect("on Linux");
        let mut sum = 0_u64;
        while thread_cpu_ns().expect("on Linux") < started + 5_000_000 {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(sum > 0);
    }
}
