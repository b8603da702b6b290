//! How long, how many, and what befalls them in which order: all of it drawn from a
//! seed.

use std::time::Duration;

use quorate_types::rng::Rng;

/// What the command line says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// So long faults come.
    pub(crate) span: Duration,
    pub(crate) nodes: u8,
    pub(crate) seed: u64,
    /// Clients of keys.
    pub(crate) clients: u32,
    /// Processes that work.
    pub(crate) workers: usize,
    /// Tasks submitted a second.
    pub(crate) tasks: u64,
    /// What may befall them.
    pub(crate) kinds: Vec<Kind>,
    /// A bug that the nodes have.
    pub(crate) fault: Option<String>,
    /// What must have counted for the run to say anything.
    pub(crate) goal: Goal,
    /// Faults wait so long for the load to come back.
    pub(crate) recovery_max: Duration,
    /// A minute, as part of all tests, which a machine without what it needs passes over.
    pub(crate) brief: bool,
}

/// Without so many faults a run says nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Goal {
    /// A fault counts only where so many operations a second were served before it.
    pub(crate) rate: u32,
    /// In all.
    pub(crate) faults: usize,
    /// Of each of `kinds` kinds.
    pub(crate) of_each: usize,
    pub(crate) kinds: usize,
    /// These must be among them.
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
    /// A minute, as in the test command, where nothing else is said.
    pub(crate) fn read(words: &[String]) -> Self {
        let strange = words.iter().find(|word| {
            word.starts_with("--")
                && !OWN.contains(&word.as_str())
                && !THEIRS.contains(&word.as_str())
        });
        // A minute of it minds no word that any test may be given.
        let is_own = |word: &String| OWN.iter().any(|own| word.starts_with(own));
        let strange = strange.filter(|_word| words.iter().any(is_own));
        assert_eq!(strange, None, "chaos takes {}, each with a value behind it", OWN.join(" "));
        let value = |name: &str| {
            let at = words.iter().position(|word| word == name)?;
            words.get(at + 1).map(String::as_str)
        };
        let number = |name: &str, default: u64| {
            value(name).map_or(default, |text| text.parse().expect("a number"))
        };
        let few = |name, default| u8::try_from(number(name, default)).expect("few");
        let minutes = number("--minutes", 0);
        let brief = minutes == 0;
        let (seconds, nodes, clients) = if brief { (60, 5, 48) } else { (60 * minutes, 7, 96) };
        let kinds: Vec<Kind> = value("--only").map_or_else(
            || Kind::ALL.into_iter().filter(|kind| !brief || !LONG_RUN.contains(kind)).collect(),
            |names| names.split(',').map(|name| Kind::named(name).expect("a kind")).collect(),
        );
        Self {
            span: Duration::from_secs(number("--seconds", seconds)),
            nodes: few("--nodes", nodes),
            seed: number("--seed", 1),
            clients: u32::from(few("--clients", clients)),
            workers: usize::from(few("--workers", 10)),
            tasks: number("--tasks", 100),
            goal: Goal::new(usize::try_from(minutes).expect("few"), &kinds),
            kinds,
            fault: value("--fault").map(str::to_owned),
            recovery_max: Duration::from_secs(if brief { 3 } else { 10 }),
            brief,
        }
    }
}

/// What it takes, and what any test is given and this one has no use for.
const OWN: [&str; 9] = [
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
const THEIRS: [&str; 6] =
    ["--nocapture", "--no-capture", "--quiet", "--exact", "--show-output", "--include-ignored"];

/// A long run must have had so many kinds, and these among them: a third of the workers killed,
/// half a second on half of the links, a tenth of all frames lost, leader after leader, and disks that
/// fail, are full and forget.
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
const RATE_MIN: u32 = 1_000;
/// A minute is run by programs that are not optimised, on a machine that may be busy (424 a second
/// were seen): it must have had so many kinds, under so much load.
const BRIEF_KINDS_MIN: usize = 3;
const BRIEF_RATE_MIN: u32 = 100;

/// What befalls a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// SIGKILL of one that does not lead.
    FollowerKilled,
    /// SIGKILL of the leader.
    LeaderKilled,
    /// SIGKILL of one leader after the other, as many as leave a quorum.
    LeadersInCascade,
    /// SIGSTOP of the leader, then SIGCONT.
    LeaderPaused,
    /// The same, until its peers have given up their connections and its leases have ended.
    LeaderPausedLong,
    /// One way of one of the leader's links is cut.
    OneWay,
    /// A node hears nobody and is heard by nobody.
    Isolated,
    /// The same, until both sides have given up their connections and must dial again.
    IsolatedLong,
    /// Half of the links, each one way, are half a second late.
    HalfLate,
    /// A tenth of all frames is lost.
    Lossy,
    /// SIGKILL of three of ten workers.
    AgentsKilled,
    /// A sync fails with EIO.
    SyncFails,
    /// A node's disk is full.
    DiskFull,
    /// A node's power goes: what it did not sync is gone.
    PowerCut,
    /// The same, after syncs that did nothing and said they had.
    SyncLies,
    /// Leadership is moved by command.
    LeaderMoved,
    /// SIGTERM, and the node comes back.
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

/// Those take ten seconds and more: in one round of so many.
const LONG: [Kind; 3] = [Kind::SyncLies, Kind::LeaderPausedLong, Kind::IsolatedLong];
const ROUNDS_A_LONG_ONE: usize = 4;
/// A minute has time for one of them.
const LONG_RUN: [Kind; 2] = [Kind::SyncLies, Kind::LeaderPausedLong];

/// What comes next: all kinds, shuffled, again and again, so that each comes equally often.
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
            if !self.rounds.is_multiple_of(ROUNDS_A_LONG_ONE)
                && self.kinds.iter().any(|kind| !LONG.contains(kind))
            {
                self.left.retain(|kind| !LONG.contains(kind));
            }
            self.rounds += 1;
            shuffle(&mut self.left, rng);
            // The last is taken first: a short run has its long one.
            self.left.sort_by_key(|kind| LONG.contains(kind));
        }
        self.left.pop()
    }
}

/// Puts them in an order that is drawn.
pub(crate) fn shuffle<T>(all: &mut [T], rng: &mut Rng) {
    for at in (1..all.len()).rev() {
        all.swap(at, below(rng, at + 1));
    }
}

/// A number below this one.
pub(crate) fn below(rng: &mut Rng, bound: usize) -> usize {
    let bound = u64::try_from(bound).expect("small");
    usize::try_from(rng.below(bound)).expect("below a usize")
}
