//! Breaks task latency down by phase, from upload to completion, on the demo's clock. The phases
//! are consecutive, so they add up to the total.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_types::TaskId;
use serde::Serialize;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Submission {
    pub(crate) started: Instant,
    pub(crate) stored: Instant,
    pub(crate) sent: Instant,
    pub(crate) acked: Instant,
}

/// One task's timestamps. Events may arrive before the acknowledgement.
#[derive(Clone, Copy, Debug, Default)]
struct Timestamps {
    submission: Option<Submission>,
    leased: Option<Instant>,
    ended: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct PhaseTimes(BTreeMap<TaskId, Timestamps>);

/// Mean task latency, and each phase's share of it from 0 to 1.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Shares {
    /// Mean seconds from the start of the upload to completion.
    pub(crate) mean: f64,
    pub(crate) upload: f64,
    /// Waiting for the rest of the batch.
    pub(crate) batch: f64,
    /// From submission to acknowledgement: an entry in the log, synced on a quorum.
    pub(crate) submit: f64,
    /// From acknowledgement to the last lease.
    pub(crate) queue: f64,
    /// From the lease to the completion, synced on a quorum.
    pub(crate) run: f64,
}

impl PhaseTimes {
    pub(crate) fn submitted(&mut self, task: TaskId, submission: Submission) {
        self.0.entry(task).or_default().submission = Some(submission);
    }

    pub(crate) fn leased(&mut self, task: TaskId, at: Instant) {
        self.0.entry(task).or_default().leased = Some(at);
    }

    pub(crate) fn ended(&mut self, task: TaskId, at: Instant) {
        self.0.entry(task).or_default().ended = Some(at);
    }

    /// Averages over the tasks that passed through every phase. Returns `None` if none did.
    pub(crate) fn shares(&self) -> Option<Shares> {
        let mut sums = [Duration::ZERO; 5];
        let mut tasks = 0_u32;
        for times in self.0.values() {
            let (Some(own), Some(leased), Some(ended)) =
                (times.submission, times.leased, times.ended)
            else {
                continue;
            };
            tasks += 1;
            // The lease event may arrive before the acknowledgement; the queue time is then zero.
            let leased = leased.max(own.acked);
            let marks = [own.started, own.stored, own.sent, own.acked, leased, ended.max(leased)];
            for (sum, pair) in sums.iter_mut().zip(marks.windows(2)) {
                *sum += pair[1].saturating_duration_since(pair[0]);
            }
        }
        let total: Duration = sums.iter().sum();
        if tasks == 0 || total.is_zero() {
            return None;
        }
        let [upload, batch, submit, queue, run] =
            sums.map(|sum| sum.as_secs_f64() / total.as_secs_f64());
        let mean = total.as_secs_f64() / f64::from(tasks);
        Some(Shares { mean, upload, batch, submit, queue, run })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_fractions_of_total_latency() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut stages = PhaseTimes::default();
        assert!(stages.shares().is_none());
        let submission = Submission { started: at(0), stored: at(10), sent: at(20), acked: at(40) };
        stages.submitted(TaskId(1), submission);
        stages.leased(TaskId(1), at(50));
        stages.leased(TaskId(1), at(60));
        assert!(stages.shares().is_none(), "the task has not ended");
        stages.ended(TaskId(1), at(100));
        let shares = stages.shares().expect("one task");
        let close = |left: f64, right: f64| (left - right).abs() < 1e-9;
        assert!(close(shares.mean, 0.1) && close(shares.upload, 0.1) && close(shares.batch, 0.1));
        assert!(close(shares.submit, 0.2) && close(shares.queue, 0.2) && close(shares.run, 0.4));
    }
}
