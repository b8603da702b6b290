//! The fault schedule: a list drawn before the run, so that a seed can replay a subset of it.
//!
//! Each seed also draws which kinds of fault it uses and how often they occur (swarm testing: Groce
//! et al., ISSTA 2012), because using every kind at once hides bugs that a few kinds expose.

use std::fmt;
use std::time::Duration;

use quorate_types::rng::Rng;

use crate::config::{Knobs, Plan};
use crate::disk::DiskFault;
use crate::workload::pinned_tasks::RUNS_WITHIN;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The node at this zero-based index.
    Index(usize),
    /// The current leader, or the node at this index if there is none.
    Leader(usize),
    /// The worker node at this index. The fault is skipped while there is none.
    Worker(usize),
}

/// The links that a partition cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// All links to and from one node.
    Isolated,
    /// All links to one node.
    Deaf,
    /// All links from one node.
    Mute,
    /// The links between one node and the next.
    Pair,
    /// The links between two halves, which both still reach one node.
    Bridge,
    /// All links except those of one node.
    Star,
    /// The links between one node and this one.
    Link(Target),
    /// The link from one node to this one.
    LinkTo(Target),
    /// The link from this node to the other.
    LinkFrom(Target),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// A power loss: immediately, or `after_write` after the first unsynced write.
    Crash {
        target: Target,
        after_write: Option<Duration>,
    },
    /// A partition for `cut`, then a power loss `after` the node truncates its uncommitted entries.
    CrashOnRejoin {
        target: Target,
        cut: Duration,
        after: Duration,
    },
    /// A power loss on all nodes, `after_write` after the leader's first unsynced write.
    Blackout {
        after_write: Duration,
    },
    Cut(Target, Shape),
    /// The process is suspended and later resumed, as by SIGSTOP.
    Freeze(Target),
    /// The links to and from a node get this much extra latency.
    Slow(Target, Duration),
    /// The wall clock jumps by this many milliseconds.
    ClockJump(Target, i64),
    /// The wall clocks of some nodes are wrong for a while. Bit N selects the node at index N.
    WrongClocks {
        nodes: u64,
        by_ms: i64,
    },
    /// A leadership transfer, requested at `target`. Without an index `to`, the leader chooses.
    TransferLeader {
        target: Target,
        to: Option<usize>,
    },
    Disk(Target, DiskFault),
    /// A durable bit flips while the power is off. The number seeds the choice of bit.
    Rot(Target, u64),
    /// The disk is erased while the power is off.
    Wipe(Target),
    /// The next write goes to a wrong offset, chosen by the number.
    Misdirect(Target, u64),
}

impl FaultKind {
    pub(crate) const fn target(self) -> Option<Target> {
        match self {
            Self::Crash { target, .. }
            | Self::CrashOnRejoin { target, .. }
            | Self::TransferLeader { target, .. }
            | Self::Cut(target, _)
            | Self::Freeze(target)
            | Self::Slow(target, _)
            | Self::ClockJump(target, _)
            | Self::Disk(target, _)
            | Self::Rot(target, _)
            | Self::Wipe(target)
            | Self::Misdirect(target, _) => Some(target),
            Self::Blackout { .. } | Self::WrongClocks { .. } => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    pub(crate) kind: FaultKind,
    /// The time until the fault is undone.
    pub(crate) duration: Duration,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {:.3} s for {:.3} s: ", self.at.as_secs_f64(), self.duration.as_secs_f64())?;
        match self.kind {
            FaultKind::Crash { target, after_write: None } => write!(f, "{target} loses power"),
            FaultKind::Crash { target, after_write: Some(_) } => {
                write!(f, "{target} loses power during a write")
            }
            FaultKind::CrashOnRejoin { target, cut, .. } => {
                write!(f, "{target} is isolated for {cut:?} and loses power while catching up")
            }
            FaultKind::Blackout { .. } => {
                f.write_str("all nodes lose power while the leader writes")
            }
            FaultKind::Cut(target, Shape::Isolated) => write!(f, "{target} is isolated"),
            FaultKind::Cut(target, Shape::Deaf) => write!(f, "{target} cannot receive"),
            FaultKind::Cut(target, Shape::Mute) => write!(f, "{target} cannot send"),
            FaultKind::Cut(target, Shape::Pair) => {
                write!(f, "{target} is partitioned from the next node")
            }
            FaultKind::Cut(target, Shape::Bridge) => {
                write!(f, "{target} is a bridge between two halves")
            }
            FaultKind::Cut(target, Shape::Star) => {
                write!(f, "{target} alone reaches the others")
            }
            FaultKind::Cut(target, Shape::Link(peer)) => write!(f, "{target} is cut from {peer}"),
            FaultKind::Cut(from, Shape::LinkTo(to)) | FaultKind::Cut(to, Shape::LinkFrom(from)) => {
                write!(f, "{from} cannot send to {to}")
            }
            FaultKind::Freeze(target) => write!(f, "{target} is paused"),
            FaultKind::Slow(target, by) => write!(f, "{target} has {by:?} of extra latency"),
            FaultKind::ClockJump(target, ms) => write!(f, "the clock of {target} jumps by {ms} ms"),
            FaultKind::WrongClocks { nodes, by_ms } => {
                write!(f, "the clocks of the nodes {nodes:#b} are wrong by {by_ms} ms")
            }
            FaultKind::TransferLeader { target, to: None } => {
                write!(f, "{target} requests a leader transfer")
            }
            FaultKind::TransferLeader { target, to: Some(to) } => {
                write!(f, "{target} requests a leader transfer to n{}", to + 1)
            }
            FaultKind::Disk(target, DiskFault::Stall) => write!(f, "the disk of {target} stalls"),
            FaultKind::Disk(target, DiskFault::Hang) => write!(f, "the disk of {target} hangs"),
            FaultKind::Disk(target, DiskFault::Full) => write!(f, "the disk of {target} is full"),
            FaultKind::Disk(target, DiskFault::Write) => write!(f, "a write of {target} fails"),
            FaultKind::Disk(target, DiskFault::Sync) => write!(f, "a sync of {target} fails"),
            FaultKind::Disk(target, DiskFault::Read(after)) => {
                write!(f, "{target} loses power, and a read fails after {after} succeed")
            }
            FaultKind::Rot(target, _) => write!(f, "{target} loses power and suffers bit rot"),
            FaultKind::Wipe(target) => write!(f, "{target} loses power and its disk is wiped"),
            FaultKind::Misdirect(target, _) => write!(f, "a write of {target} is misdirected"),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "n{}", index + 1),
            Self::Leader(index) => write!(f, "the leader (or n{})", index + 1),
            Self::Worker(index) => write!(f, "worker {}", index + 1),
        }
    }
}

/// Roughly the number of reads that a node makes at startup.
const READS: u64 = 40;

/// The kinds of fault, with their relative weights.
const CATEGORIES: [(Category, u64); 14] = [
    (Category::Crash, 2),
    (Category::CrashOnWrite, 3),
    (Category::Blackout, 2),
    (Category::CrashOnRejoin, 2),
    (Category::Isolate, 2),
    (Category::OneWay, 2),
    (Category::Partial, 2),
    (Category::Freeze, 1),
    (Category::Slow, 1),
    (Category::ClockJump, 1),
    (Category::TransferLeader, 1),
    (Category::Stall, 1),
    (Category::Full, 1),
    (Category::Error, 1),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Category {
    Crash,
    CrashOnWrite,
    Blackout,
    CrashOnRejoin,
    Isolate,
    OneWay,
    Partial,
    Freeze,
    Slow,
    ClockJump,
    TransferLeader,
    Stall,
    Full,
    Error,
}

/// Enables each kind with probability 3/4, and at least one. Each is repeated by its weight.
fn swarm(rng: &mut Rng) -> Vec<Category> {
    loop {
        let drawn = CATEGORIES.iter().filter(|_| rng.bernoulli(750_000));
        let categories: Vec<Category> =
            drawn.flat_map(|(category, weight)| (0..*weight).map(|_| *category)).collect();
        if !categories.is_empty() {
            return categories;
        }
    }
}

struct Draw<'a> {
    rng: &'a mut Rng,
    nodes: u64,
    sync_us_max: u64,
}

impl Draw<'_> {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    fn ms(&mut self, least: u64, spread: u64) -> Duration {
        Duration::from_millis(least + self.below(spread))
    }

    fn index(&mut self) -> usize {
        let nodes = self.nodes;
        usize::try_from(self.below(nodes)).unwrap_or(0)
    }

    fn target(&mut self) -> Target {
        let index = self.index();
        if self.rng.bernoulli(500_000) { Target::Leader(index) } else { Target::Index(index) }
    }

    fn after_write(&mut self) -> Duration {
        let most = self.sync_us_max;
        Duration::from_micros(self.below(most))
    }

    fn category(&mut self, among: &[Category]) -> Category {
        let drawn = self.below(u64::try_from(among.len()).unwrap_or(1));
        let category = usize::try_from(drawn).ok().and_then(|at| among.get(at));
        category.copied().unwrap_or(Category::Crash)
    }

    fn kind(&mut self, category: Category, target: Target) -> (FaultKind, Duration) {
        match category {
            Category::Crash => (FaultKind::Crash { target, after_write: None }, self.ms(5, 2_000)),
            Category::CrashOnWrite => {
                (FaultKind::Crash { target, after_write: Some(self.after_write()) }, self.ms(5, 60))
            }
            Category::Blackout => {
                (FaultKind::Blackout { after_write: self.after_write() }, self.ms(5, 100))
            }
            Category::CrashOnRejoin => {
                let (cut, after) = (self.ms(100, 600), 3 * self.after_write());
                (FaultKind::CrashOnRejoin { target, cut, after }, self.ms(5, 60))
            }
            Category::Isolate => (FaultKind::Cut(target, Shape::Isolated), self.ms(100, 5_000)),
            Category::OneWay => {
                let shape = if self.rng.bernoulli(500_000) { Shape::Deaf } else { Shape::Mute };
                (FaultKind::Cut(target, shape), self.ms(100, 5_000))
            }
            Category::Partial => {
                let shape = [Shape::Pair, Shape::Bridge, Shape::Star];
                let drawn = usize::try_from(self.below(3)).unwrap_or(0);
                (FaultKind::Cut(target, shape[drawn % 3]), self.ms(100, 5_000))
            }
            Category::Freeze => (FaultKind::Freeze(target), self.ms(20, 3_500)),
            Category::Slow => {
                let by = self.ms(1, 120);
                (FaultKind::Slow(target, by), self.ms(200, 5_000))
            }
            Category::ClockJump => {
                let most = [200, 5_000, 120_000][usize::try_from(self.below(3)).unwrap_or(0) % 3];
                let by = i64::try_from(self.below(2 * most)).unwrap_or(0);
                let by_ms = by - i64::try_from(most).unwrap_or(0);
                (FaultKind::ClockJump(target, by_ms), Duration::ZERO)
            }
            Category::TransferLeader => {
                let to = self.rng.bernoulli(500_000).then(|| self.index());
                (FaultKind::TransferLeader { target, to }, Duration::ZERO)
            }
            Category::Stall => (FaultKind::Disk(target, DiskFault::Stall), self.ms(200, 4_000)),
            Category::Full => (FaultKind::Disk(target, DiskFault::Full), self.ms(200, 4_000)),
            Category::Error => {
                let how = match self.below(3) {
                    0 => DiskFault::Write,
                    1 => DiskFault::Sync,
                    _read => DiskFault::Read(u32::try_from(self.below(READS)).unwrap_or(0)),
                };
                (FaultKind::Disk(target, how), self.ms(100, 2_000))
            }
        }
    }
}

/// Draws all faults of a run, sorted by time.
pub(crate) fn draw(plan: &Plan, knobs: &Knobs, rng: &mut Rng) -> Vec<Fault> {
    let Knobs { nodes, gap_ms, sync_us_max, .. } = *knobs;
    let categories = swarm(rng);
    let mut planned = Vec::new();
    let mut at_ms = 200 + rng.below(gap_ms);
    let mut draw = Draw { rng, nodes: nodes.max(1), sync_us_max };
    while at_ms < 1_000 * plan.seconds {
        let (category, target) = (draw.category(&categories), draw.target());
        let (kind, duration) = draw.kind(category, target);
        planned.push(Fault { at: Duration::from_millis(at_ms), kind, duration });
        at_ms += 50 + draw.below(2 * gap_ms);
    }
    draw_corruption(&mut draw, plan, &mut planned);
    if knobs.workers > 0 {
        draw_worker_faults(&mut draw, (plan, knobs), &categories, &mut planned);
    }
    if categories.contains(&Category::ClockJump) {
        draw_wrong_clocks(&mut draw, plan, &mut planned);
    }
    if knobs.workers > 0 {
        draw_link_cut(&mut draw, (plan, knobs), &mut planned);
    }
    planned.sort_by_key(|fault| fault.at);
    planned
}

/// Adds faults of worker nodes: the seed's own kinds, lost disks, and outages that outlast a lease.
fn draw_worker_faults(
    draw: &mut Draw<'_>,
    (plan, knobs): (&Plan, &Knobs),
    categories: &[Category],
    planned: &mut Vec<Fault>,
) {
    const OUTAGES: [Category; 5] =
        [Category::Isolate, Category::Isolate, Category::OneWay, Category::Crash, Category::Freeze];
    let mut at = draw.ms(2_000, 8_000);
    while at.as_secs() < plan.seconds {
        let target = Target::Worker(usize::try_from(draw.below(knobs.workers)).unwrap_or(0));
        let (kind, duration) = match draw.below(20) {
            0 => (FaultKind::Wipe(target), draw.ms(5, 500)),
            1 => (FaultKind::Rot(target, draw.rng.next_u64()), draw.ms(5, 500)),
            2..10 => {
                let category = draw.category(&OUTAGES);
                (draw.kind(category, target).0, draw.ms(3_000, 14_000))
            }
            _usual => {
                let category = draw.category(categories);
                draw.kind(category, target)
            }
        };
        planned.push(Fault { at, kind, duration });
        at += duration / 2 + draw.ms(500, 10_000);
    }
}

/// Makes the clocks of any subset of the nodes wrong, and right again. The error stays below the
/// lifetime of an invitation.
fn draw_wrong_clocks(draw: &mut Draw<'_>, plan: &Plan, planned: &mut Vec<Fault>) {
    const ERROR_MS_MAX: i64 = 600_000;
    let mut at = draw.ms(0, 40_000);
    while at.as_secs() < plan.seconds {
        let drawn = i64::try_from(draw.below(2 * ERROR_MS_MAX.unsigned_abs())).unwrap_or(0);
        let kind =
            FaultKind::WrongClocks { nodes: draw.below(1 << 10), by_ms: drawn - ERROR_MS_MAX };
        let duration = draw.ms(100, 10_000);
        planned.push(Fault { at, kind, duration });
        at += duration + draw.ms(0, 40_000);
    }
}

/// Cuts one link, mostly of a worker node, for longer than its ends may take to route around it. In
/// one seed of three, no other fault interferes.
fn draw_link_cut(draw: &mut Draw<'_>, (plan, knobs): (&Plan, &Knobs), planned: &mut Vec<Fault>) {
    let [worker, other] =
        [(); 2].map(|()| Target::Worker(usize::try_from(draw.below(knobs.workers)).unwrap_or(0)));
    let (target, peer) = match draw.below(6) {
        0 => (Target::Index(draw.index()), Target::Leader(0)),
        1 => (worker, Target::Index(draw.index())),
        2 if other != worker => (worker, other),
        _leader => (worker, Target::Leader(0)),
    };
    let shape = match draw.below(4) {
        0 => Shape::LinkTo(peer),
        1 => Shape::LinkFrom(peer),
        _both => Shape::Link(peer),
    };
    let duration = RUNS_WITHIN + draw.ms(2_000, 2_000);
    let at = draw.ms(8_000, 1_000 * plan.seconds.saturating_sub(28).max(1));
    if at.as_secs() >= plan.seconds {
        return;
    }
    if draw.below(3) == 0 {
        planned.retain(|fault| fault.at + fault.duration < at || fault.at > at + duration);
    }
    planned.push(Fault { at, kind: FaultKind::Cut(target, shape), duration });
}

/// In some seeds, corrupts durable data on a minority of the nodes.
fn draw_corruption(draw: &mut Draw<'_>, plan: &Plan, planned: &mut Vec<Fault>) {
    let most = usize::try_from((draw.nodes - 1) / 2).unwrap_or(0);
    let first = draw.index();
    for fault_index in 0..most {
        if !draw.rng.bernoulli(300_000) {
            continue;
        }
        let target = Target::Index(first + fault_index);
        let drawn = draw.rng.next_u64();
        let kind = match draw.below(3) {
            0 => FaultKind::Rot(target, drawn),
            1 => FaultKind::Wipe(target),
            _misdirect => FaultKind::Misdirect(target, drawn),
        };
        let at = Duration::from_millis(draw.below(1_000 * plan.seconds.max(1)));
        planned.push(Fault { at, kind, duration: draw.ms(5, 500) });
    }
}
