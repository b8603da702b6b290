//! Collects criterion's samples and reports each case relative to the baseline of its group.
//!
//! Criterion compares a case with an earlier run, whereas these benchmarks compare a plugin with
//! native code in the same run. Each case is therefore timed in a closure that criterion drives,
//! and the report records the timings. Groups must use flat sampling, which [`Report::group`]
//! selects: every sample then has the same number of iterations, which distinguishes samples from
//! warm-up rounds, whose iteration counts double.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, Throughput};
use serde_json::Value;

use crate::{Table, percentile};

/// One benchmark case.
#[derive(Clone, Debug)]
pub struct Case {
    /// The name within the group.
    pub name: String,
    /// Operations in one iteration: for example, the picks in a batch.
    pub ops: u64,
    /// The cost of a bare WebAssembly call in nanoseconds, if it was timed with this case.
    pub bare_call_ns: Option<f64>,
}

impl Case {
    /// A case with one operation per iteration.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ops: 1, bare_call_ns: None }
    }

    /// Sets the number of operations per iteration.
    #[must_use]
    pub fn with_ops(self, ops: u64) -> Self {
        Self { ops, ..self }
    }

    /// Sets the cost of a bare WebAssembly call, as a second unit for the result.
    #[must_use]
    pub fn with_bare_call(self, bare_call_ns: Option<f64>) -> Self {
        Self { bare_call_ns, ..self }
    }
}

/// The samples of one case, in nanoseconds per operation.
struct Row {
    group: String,
    case: Case,
    samples: Vec<f64>,
}

/// The samples of a run.
#[derive(Default)]
pub struct Report {
    rows: Vec<Row>,
}

impl Report {
    /// An empty report.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a criterion group with flat sampling.
    pub fn group<'c>(
        &self,
        criterion: &'c mut Criterion,
        name: &str,
    ) -> BenchmarkGroup<'c, WallTime> {
        let mut group = criterion.benchmark_group(name);
        group.sampling_mode(SamplingMode::Flat);
        group
    }

    /// Measures one case. `work` runs the given number of iterations. The first case of a group is
    /// its baseline.
    pub fn run(
        &mut self,
        group: &mut BenchmarkGroup<'_, WallTime>,
        name: &str,
        case: Case,
        mut work: impl FnMut(u64),
    ) {
        let mut timed: Vec<(u64, Duration)> = Vec::new();
        group.throughput(Throughput::Elements(case.ops));
        group.bench_function(case.name.as_str(), |bencher| {
            bencher.iter_custom(|iterations| {
                let started = Instant::now();
                work(iterations);
                let elapsed = started.elapsed();
                if timed.last().is_some_and(|(before, _)| *before != iterations) {
                    timed.clear();
                }
                timed.push((iterations, elapsed));
                elapsed
            });
        });
        let ops = |iterations: u64| (iterations * case.ops).max(1) as f64;
        let mut samples: Vec<f64> = timed
            .iter()
            .map(|(iterations, elapsed)| elapsed.as_secs_f64() * 1e9 / ops(*iterations))
            .collect();
        samples.sort_unstable_by(f64::total_cmp);
        self.rows.push(Row { group: name.to_owned(), case, samples });
    }

    /// Prints p50 and p99 of the samples, each of which is a mean over its iterations, and p50 as a
    /// multiple of the baseline and of a bare call. Omits cases that a filter excluded.
    pub fn print(&self) {
        let headers = ["group", "case", "p50 ns", "p99 ns", "M ops/s", "× baseline", "bare calls"];
        let table = Table::start("criterion", &headers);
        for cells in self.rows.iter().filter_map(|row| self.cells(row)) {
            table.row(cells);
        }
    }

    fn cells(&self, row: &Row) -> Option<[Value; 7]> {
        let p50 = percentile(&row.samples, 50)?;
        let p99 = percentile(&row.samples, 99)?;
        let first = self.rows.iter().find(|other| other.group == row.group);
        let base = first.and_then(|first| percentile(&first.samples, 50));
        let ratio = |unit: Option<f64>| unit.map(|unit| p50 / unit).into();
        let (group, case) = (row.group.clone().into(), row.case.name.clone().into());
        let (to_baseline, bare_calls) = (ratio(base), ratio(row.case.bare_call_ns));
        Some([group, case, p50.into(), p99.into(), (1e3 / p50).into(), to_baseline, bare_calls])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, bare_call_ns: Option<f64>, samples: &[f64]) -> Row {
        let case = Case::new(name).with_bare_call(bare_call_ns);
        Row { group: "pick".to_owned(), case, samples: samples.to_vec() }
    }

    #[test]
    fn row_has_ratios_to_baseline_and_bare_call() {
        let rows = vec![
            row("native", None, &[10.0, 20.0, 30.0]),
            row("component", Some(400.0), &[100.0]),
            row("left-out", None, &[]),
        ];
        let report = Report { rows };
        let cells = |at: usize| report.cells(&report.rows[at]).map(Value::from_iter);
        let native = serde_json::json!(["pick", "native", 20.0, 30.0, 50.0, 1.0, null]);
        assert_eq!(cells(0), Some(native));
        let component = serde_json::json!(["pick", "component", 100.0, 100.0, 10.0, 5.0, 0.25]);
        assert_eq!(cells(1), Some(component));
        assert_eq!(cells(2), None);
    }
}
