//! The simulated scenarios. Each changes a few parameters of a common baseline.

use std::ops::RangeInclusive;

use serde::Serialize;

/// A pattern of load and faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// All endpoints are equal and nothing goes wrong.
    Homogeneous,
    /// The fastest endpoint is up to four times as fast as the slowest.
    Heterogeneous,
    /// In the middle third one endpoint takes 5 to 10 times as long.
    SlowNode,
    /// In the middle third one endpoint fails every request immediately.
    FailingNode,
    /// Alternates about 50 ms of twice the load with about 200 ms of three quarters of it.
    Bursty,
    /// A few requests take up to a hundred times as long as the mean.
    HeavyTail,
    /// Speeds differ, and callers get load samples only every 100 to 500 ms.
    StaleReadings,
}

impl Scenario {
    /// Every scenario.
    pub const ALL: [Self; 7] = [
        Self::Homogeneous,
        Self::Heterogeneous,
        Self::SlowNode,
        Self::FailingNode,
        Self::Bursty,
        Self::HeavyTail,
        Self::StaleReadings,
    ];

    /// The name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Homogeneous => "homogeneous",
            Self::Heterogeneous => "heterogeneous",
            Self::SlowNode => "slow-node",
            Self::FailingNode => "failing-node",
            Self::Bursty => "bursty",
            Self::HeavyTail => "heavy-tail",
            Self::StaleReadings => "stale-readings",
        }
    }
}

/// A scenario and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The scenario to simulate.
    pub scenario: Scenario,
    /// Endpoints in the pool, at least 1; meant for 10 to 1,000.
    pub endpoints: u32,
    /// Offered load in parts per million of the total capacity; at least 1.
    pub load_ppm: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceTime {
    Exponential,
    HeavyTailed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Slow,
    Failing,
}

#[derive(Clone, Debug)]
pub(crate) struct Conditions {
    pub(crate) endpoints: usize,
    pub(crate) load_ppm: u32,
    pub(crate) slots: u32,
    /// The range of endpoint speeds, in thousandths.
    pub(crate) speed_permille: RangeInclusive<u64>,
    pub(crate) work: ServiceTime,
    pub(crate) bursts: bool,
    /// The interval between a caller's load updates, in microseconds.
    pub(crate) update_interval_us: RangeInclusive<u64>,
    pub(crate) fault_kind: Option<FaultKind>,
}

/// Low, so that one request too many has a visible effect.
const SLOTS: u32 = 2;
const EQUAL_SPEEDS: RangeInclusive<u64> = 1_000..=1_000;
const MIXED_SPEEDS: RangeInclusive<u64> = 500..=2_000;
/// A node sends its load samples every 10 ms, and applies those of other nodes as often.
const UPDATE_INTERVAL_US: RangeInclusive<u64> = 10_000..=20_000;
const STALE_INTERVAL_US: RangeInclusive<u64> = 100_000..=500_000;

impl Setup {
    pub(crate) fn conditions(&self) -> Conditions {
        let plain = Conditions {
            endpoints: usize::try_from(self.endpoints).unwrap_or(usize::MAX),
            load_ppm: self.load_ppm,
            slots: SLOTS,
            speed_permille: EQUAL_SPEEDS,
            work: ServiceTime::Exponential,
            bursts: false,
            update_interval_us: UPDATE_INTERVAL_US,
            fault_kind: None,
        };
        match self.scenario {
            Scenario::Homogeneous => plain,
            Scenario::Heterogeneous => Conditions { speed_permille: MIXED_SPEEDS, ..plain },
            Scenario::SlowNode => Conditions { fault_kind: Some(FaultKind::Slow), ..plain },
            Scenario::FailingNode => Conditions { fault_kind: Some(FaultKind::Failing), ..plain },
            Scenario::Bursty => Conditions { bursts: true, ..plain },
            Scenario::HeavyTail => Conditions { work: ServiceTime::HeavyTailed, ..plain },
            Scenario::StaleReadings => {
                let update_interval_us = STALE_INTERVAL_US;
                Conditions { speed_permille: MIXED_SPEEDS, update_interval_us, ..plain }
            }
        }
    }
}
