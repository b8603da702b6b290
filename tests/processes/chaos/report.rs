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

/// The table row of one fault kind.
#[derive(Default)]
struct Line {
    counted: usize,
    slow: usize,
    alone: usize,
    undone: Vec<String>,
}

/// The faults that counted, in total and by kind.
pub(crate) struct Tally {
    pub(crate) counted: usize,
    pub(crate) kinds: BTreeMap<Kind, usize>,
    pub(crate) table: String,
}

impl Tally {
    /// Describes the shortfall if the run injected too few faults.
    pub(crate) fn misses(&self, goal: &Goal) -> Option<String> {
        let Goal { faults, of_each, kinds, named, rate: _ } = goal;
        let counted = |kind: &Kind| self.kinds.get(kind).copied().unwrap_or(0);
        let enough = self.kinds.keys().filter(|kind| counted(kind) >= *of_each).count();
        let few = named.iter().filter(|kind| counted(kind) < *of_each);
        let few: Vec<&str> = few.map(|kind| kind.name()).collect();
        (self.counted < *faults || enough < *kinds || !few.is_empty()).then(|| {
            format!(
                "the run is void: {} faults counted of {faults}, {enough} kinds of {kinds} had \
                 {of_each}, and too few were {few:?}",
                self.counted
            )
        })
    }
}

/// Classifies each fault by the preceding load and the operations in flight.
pub(crate) fn tally(
    faults: &[Fault],
    rate_min: u32,
    meter: &Meter,
    history: &History,
    begun: Instant,
) -> Tally {
    let mut lines = BTreeMap::<Kind, Line>::new();
    for fault in faults {
        let line = lines.entry(fault.kind).or_default();
        match &fault.at {
            Err(why) => line.undone.push(why.clone()),
            Ok(at) if meter.rate(*at, WINDOW) < f64::from(rate_min) => line.slow += 1,
            Ok(at) if !under_way(history, Time::ZERO + (*at - begun)) => line.alone += 1,
            Ok(_at) => line.counted += 1,
        }
    }
    let mut table = format!(
        "{:<26} {:>7} {:>11} {:>13} {:>8}\n",
        "fault",
        "counted",
        format!("< {rate_min} op/s"),
        "none under way",
        "not done"
    );
    for (kind, line) in &lines {
        let Line { counted, slow, alone, undone } = line;
        let name = kind.name();
        table += &format!("{name:<26} {counted:>7} {slow:>11} {alone:>13} {:>8}\n", undone.len());
        for why in undone {
            table += &format!("    not done: {}\n", why.trim());
        }
    }
    let kinds: BTreeMap<Kind, usize> =
        lines.iter().map(|(kind, line)| (*kind, line.counted)).collect();
    Tally { counted: kinds.values().sum(), kinds, table }
}

/// Whether an operation was in flight at `at`. Operations are sorted by call time.
fn under_way(history: &History, at: Time) -> bool {
    let operations = &history.operations;
    let end = operations.partition_point(|one| one.called < at);
    let recent = |called: Time| at.0.saturating_sub(called.0) < nanos(OPERATION_MAX);
    operations[..end]
        .iter()
        .rev()
        .take_while(|one| recent(one.called))
        .any(|one| one.returned.is_none_or(|returned| returned > at))
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
