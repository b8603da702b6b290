//! The command line, the fault kinds and their seeded schedule.

use std::time::Duration;

use quorate_types::rng::Rng;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The duration of fault injection.
    pub(crate) duration: Duration,
    /// How long a run may go on while it is short of its goal.
    pub(crate) duration_max: Duration,
    /// A fixed number of faults to inject, however long that takes. It overrides `duration`.
    pub(crate) faults: Option<usize>,
    pub(crate) nodes: u8,
    pub(crate) seed: u64,
    pub(crate) clients: u32,
    pub(crate) workers: usize,
    /// Tasks submitted per second.
    pub(crate) tasks: u64,
    pub(crate) kinds: Vec<Kind>,
    /// An injected bug for the nodes to run with.
    pub(crate) fault: Option<String>,
    pub(crate) goal: Goal,
    /// The longest wait for the load to recover before the next fault.
    pub(crate) recovery_max: Duration,
    /// Whether this is a short run, which is skipped on machines without the prerequisites.
    pub(crate) brief: bool,
}

/// The minimum fault coverage for a run to pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Goal {
    /// A fault counts only if it follows at least this many operations per second.
    pub(crate) rate: u32,
    /// The total number of faults.
    pub(crate) faults: usize,
    /// The number of faults of each of `kinds` kinds.
    pub(crate) of_each: usize,
    pub(crate) kinds: usize,
    /// Kinds that must reach that number.
    pub(crate) named: Vec<Kind>,
}

impl Goal {
    fn new(minutes: usize, chosen: &[Kind]) -> Self {
        if minutes == 0 {
            let kinds = BRIEF_KINDS_MIN.min(chosen.len());
            return Self {
                rate: BRIEF_RATE_MIN,
                faults: kinds,
                of_each: 1,
                kinds,
                named: Vec::new(),
            };
        }
        let named = NAMED.into_iter().filter(|kind| chosen.contains(kind)).collect();
        let kinds = KINDS_MIN.min(chosen.len());
        Self { rate: RATE_MIN, faults: 10 * minutes, of_each: minutes, kinds, named }
    }
}

impl Plan {
    /// Parses the command line. Without a duration, the run injects each network fault once.
    pub(crate) fn read(args: &[String]) -> Self {
        let unknown = args.iter().find(|arg| {
            arg.starts_with("--")
                && !CHAOS_FLAGS.contains(&arg.as_str())
                && !LIBTEST_FLAGS.contains(&arg.as_str())
        });
        // Without any chaos flag, unknown flags are libtest's and are ignored.
        let is_own = |arg: &String| CHAOS_FLAGS.iter().any(|own| arg.starts_with(own));
        let unknown = unknown.filter(|_word| args.iter().any(is_own));
        assert_eq!(
            unknown,
            None,
            "chaos takes {}, each followed by a value",
            CHAOS_FLAGS.join(" ")
        );
        let value = |name: &str| {
            let at = args.iter().position(|arg| arg == name)?;
            args.get(at + 1).map(String::as_str)
        };
        let number = |name: &str, default: u64| {
            value(name).map_or(default, |text| text.parse().expect("a number"))
        };
        let few = |name, default| u8::try_from(number(name, default)).expect("in range");
        let minutes = number("--minutes", 0);
        let brief = minutes == 0;
        let is_fixed = brief && value("--seconds").is_none();
        let (seconds, nodes, clients) = if brief { (60, 5, 48) } else { (60 * minutes, 7, 96) };
        let is_default = |kind: &Kind| {
            if is_fixed { NETWORK.contains(kind) } else { !brief || !LONG_RUN.contains(kind) }
        };
        let kinds: Vec<Kind> = value("--only").map_or_else(
            || Kind::ALL.into_iter().filter(is_default).collect(),
            |names| names.split(',').map(|name| Kind::named(name).expect("a kind")).collect(),
        );
        let goal = Goal::new(usize::try_from(minutes).expect("in range"), &kinds);
        let duration = Duration::from_secs(number("--seconds", seconds));
        Self {
            duration,
            duration_max: duration * OVERTIME_FACTOR,
            faults: is_fixed.then_some(kinds.len()),
            nodes: few("--nodes", nodes),
            seed: number("--seed", 1),
            clients: u32::from(few("--clients", clients)),
            workers: usize::from(few("--workers", 10)),
            tasks: number("--tasks", 100),
            goal: if is_fixed { Goal { rate: 0, ..goal } } else { goal },
            kinds,
            fault: value("--fault").map(str::to_owned),
            recovery_max: Duration::from_secs(if brief { 3 } else { 10 }),
            brief,
        }
    }
}

/// The chaos flags, followed by the libtest flags that are ignored.
const CHAOS_FLAGS: [&str; 9] = [
    "--minutes",
    "--seconds",
    "--nodes",
    "--seed",
    "--clients",
    "--workers",
    "--tasks",
    "--only",
    "--fault",
];
const LIBTEST_FLAGS: [&str; 6] =
    ["--nocapture", "--no-capture", "--quiet", "--exact", "--show-output", "--include-ignored"];

/// The faults of the default tier. The other process tests cover crashes and disks.
const NETWORK: [Kind; 4] = [Kind::OneWay, Kind::Isolated, Kind::HalfLate, Kind::Lossy];

/// A long run needs this many fault kinds, including those in the list below.
const KINDS_MIN: usize = 8;
const NAMED: [Kind; 7] = [
    Kind::AgentsKilled,
    Kind::HalfLate,
    Kind::Lossy,
    Kind::LeadersInCascade,
    Kind::SyncFails,
    Kind::DiskFull,
    Kind::PowerCut,
];
/// Restarts and full disks take longer on a slow machine, which must still reach the same goal.
const OVERTIME_FACTOR: u32 = 3;
const RATE_MIN: u32 = 1_000;
/// A short run has lower minimums, because it uses unoptimised binaries on a possibly busy
/// machine (as low as 424 operations per second).
const BRIEF_KINDS_MIN: usize = 3;
const BRIEF_RATE_MIN: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// SIGKILL of a follower.
    FollowerKilled,
    /// SIGKILL of the leader.
    LeaderKilled,
    /// SIGKILL of successive leaders, down to the smallest quorum.
    LeadersInCascade,
    /// SIGSTOP of the leader, then SIGCONT.
    LeaderPaused,
    /// A pause long enough for connections to drop and leases to expire.
    LeaderPausedLong,
    /// One direction of one of the leader's links is cut.
    OneWay,
    /// A node is partitioned from all others.
    Isolated,
    /// A partition long enough that both sides must reconnect.
    IsolatedLong,
    /// Half of the directed links are delayed by 500 ms.
    HalfLate,
    /// A tenth of all frames is lost.
    Lossy,
    /// SIGKILL of 30% of the workers.
    AgentsKilled,
    /// A sync fails with EIO.
    SyncFails,
    /// A node's disk is full.
    DiskFull,
    /// A node loses power and its unsynced writes.
    PowerCut,
    /// A power cut after syncs that falsely reported success.
    SyncLies,
    /// Leadership is transferred by command.
    LeaderMoved,
    /// SIGTERM, then a restart.
    Restarted,
}

impl Kind {
    pub(crate) const ALL: [Self; 17] = [
        Self::FollowerKilled,
        Self::LeaderKilled,
        Self::LeadersInCascade,
        Self::LeaderPaused,
        Self::LeaderPausedLong,
        Self::OneWay,
        Self::Isolated,
        Self::IsolatedLong,
        Self::HalfLate,
        Self::Lossy,
        Self::AgentsKilled,
        Self::SyncFails,
        Self::DiskFull,
        Self::PowerCut,
        Self::SyncLies,
        Self::LeaderMoved,
        Self::Restarted,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::FollowerKilled => "follower-killed",
            Self::LeaderKilled => "leader-killed",
            Self::LeadersInCascade => "leaders-in-cascade",
            Self::LeaderPaused => "leader-paused",
            Self::LeaderPausedLong => "leader-paused-6-12-s",
            Self::OneWay => "one-way-cut",
            Self::Isolated => "node-isolated",
            Self::IsolatedLong => "node-isolated-6-12-s",
            Self::HalfLate => "half-of-links-500ms-late",
            Self::Lossy => "tenth-of-frames-lost",
            Self::AgentsKilled => "agents-killed-30%",
            Self::SyncFails => "sync-fails-EIO",
            Self::DiskFull => "disk-full",
            Self::PowerCut => "power-cut-of-one",
            Self::SyncLies => "power-cut-lying-sync",
            Self::LeaderMoved => "leader-moved",
            Self::Restarted => "restarted-SIGTERM",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// Kinds that take ten seconds or more, and so run in only some rounds.
const LONG: [Kind; 3] = [Kind::SyncLies, Kind::LeaderPausedLong, Kind::IsolatedLong];
const LONG_FAULT_PERIOD: usize = 4;
/// Kinds left out of the one-minute run, which has time for only one slow fault.
const LONG_RUN: [Kind; 2] = [Kind::SyncLies, Kind::LeaderPausedLong];

/// The fault order: shuffled rounds of all kinds, so that each occurs equally often.
pub(crate) struct Schedule {
    kinds: Vec<Kind>,
    left: Vec<Kind>,
    rounds: usize,
}

impl Schedule {
    pub(crate) fn new(kinds: Vec<Kind>) -> Self {
        Self { kinds, left: Vec::new(), rounds: 0 }
    }

    pub(crate) fn next(&mut self, rng: &mut Rng) -> Option<Kind> {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
            if !self.rounds.is_multiple_of(LONG_FAULT_PERIOD)
                && self.kinds.iter().any(|kind| !LONG.contains(kind))
            {
                self.left.retain(|kind| !LONG.contains(kind));
            }
            self.rounds += 1;
            shuffle(&mut self.left, rng);
            // Faults are popped from the end, so even a short run gets its slow fault.
            self.left.sort_by_key(|kind| LONG.contains(kind));
        }
        self.left.pop()
    }
}

/// A Fisher-Yates shuffle.
pub(crate) fn shuffle<T>(all: &mut [T], rng: &mut Rng) {
    for at in (1..all.len()).rev() {
        all.swap(at, below(rng, at + 1));
    }
}

/// A random number below `bound`.
pub(crate) fn below(rng: &mut Rng, bound: usize) -> usize {
    let bound = u64::try_from(bound).expect("small");
    usize::try_from(rng.below(bound)).expect("below a usize")
}
