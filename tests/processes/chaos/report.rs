//! The fault coverage report. A fault counts only if the cluster was under load and an operation
//! was in flight when it started, because otherwise no client could have observed it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_types::Time;
use quorate_types::history::History;

use crate::history::meter::Meter;
use crate::plan::{Goal, Kind};

/// The window over which the load before a fault is measured.
pub(crate) const WINDOW: Duration = Duration::from_secs(5);
/// An upper bound on the duration of an operation.
const OPERATION_MAX: Duration = Duration::from_secs(15);

/// A fault's start time, or the reason it was not injected.
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) at: Result<Instant, String>,
}

#[derive(Default)]
struct Row {
    counted: usize,
    slow: usize,
    unobserved: usize,
    not_injected: Vec<String>,
}

/// The faults that counted, in total and by kind.
pub(crate) struct Coverage {
    pub(crate) counted: usize,
    pub(crate) kinds: BTreeMap<Kind, usize>,
    pub(crate) table: String,
}

impl Coverage {
    /// Describes the shortfall if the run injected too few faults.
    pub(crate) fn shortfall(&self, goal: &Goal) -> Option<String> {
        let Goal { faults, of_each, kinds, named, rate: _ } = goal;
        let counted = |kind: &Kind| self.kinds.get(kind).copied().unwrap_or(0);
        let enough = self.kinds.keys().filter(|kind| counted(kind) >= *of_each).count();
        let few = named.iter().filter(|kind| counted(kind) < *of_each);
        let few: Vec<&str> = few.map(|kind| kind.name()).collect();
        (self.counted < *faults || enough < *kinds || !few.is_empty()).then(|| {
            format!(
                "the run injected too few faults: {} of {faults} counted, {enough} of {kinds} \
                 kinds reached {of_each}, required kinds below that: {few:?}; run it on an idle \
                 machine",
                self.counted
            )
        })
    }
}

/// Classifies each fault by the preceding load and the operations in flight.
pub(crate) fn coverage(
    faults: &[Fault],
    rate_min: u32,
    meter: &Meter,
    is_observed: impl Fn(Instant) -> bool,
) -> Coverage {
    let mut lines = BTreeMap::<Kind, Row>::new();
    for fault in faults {
        let line = lines.entry(fault.kind).or_default();
        match &fault.at {
            Err(reason) => line.not_injected.push(reason.clone()),
            Ok(at) if meter.rate(*at, WINDOW) < f64::from(rate_min) => line.slow += 1,
            Ok(at) if !is_observed(*at) => line.unobserved += 1,
            Ok(_at) => line.counted += 1,
        }
    }
    let mut table = format!(
        "{:<26} {:>7} {:>11} {:>13} {:>8}\n",
        "fault",
        "counted",
        format!("< {rate_min} op/s"),
        "none in flight",
        "skipped"
    );
    for (kind, line) in &lines {
        let Row { counted, slow, unobserved, not_injected } = line;
        let name = kind.name();
        table += &format!(
            "{name:<26} {counted:>7} {slow:>11} {unobserved:>13} {:>8}\n",
            not_injected.len()
        );
        for reason in not_injected {
            table += &format!("    skipped: {}\n", reason.trim());
        }
    }
    let kinds: BTreeMap<Kind, usize> =
        lines.iter().map(|(kind, line)| (*kind, line.counted)).collect();
    Coverage { counted: kinds.values().sum(), kinds, table }
}

/// Whether an operation was in flight at `at`. Operations are sorted by call time.
pub(crate) fn is_in_flight(history: &History, at: Time) -> bool {
    let operations = &history.operations;
    let end = operations.partition_point(|one| one.called < at);
    let recent = |called: Time| at.0.saturating_sub(called.0) < nanos(OPERATION_MAX);
    operations[..end]
        .iter()
        .rev()
        .take_while(|one| recent(one.called))
        .any(|one| one.returned.is_none_or(|returned| returned > at))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
