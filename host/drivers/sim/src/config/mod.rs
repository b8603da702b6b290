//! The configuration of a run: the user's [`Plan`], and the [`Knobs`] that a seed draws within it.

pub(crate) mod bug_names;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_kernel::ArchiveLimits;
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_raft::{Compaction, LogSize, Profile};
use quorate_types::rng::Rng;
use quorate_types::{Faults, ShardLayout};

use self::bug_names::enabled_bugs;
use crate::runtime::Clock;

/// Options for running seeds.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The bugs to inject.
    pub faults: Faults,
    /// Requests per second. By default the seed draws 1–6.
    pub rate: Option<u64>,
    /// Simulated seconds of fault injection, not counting the time to settle afterwards.
    pub seconds: u64,
    /// The initial and maximum number of voters. By default the seed draws 3, sometimes 5 or 7, and
    /// the cluster may grow.
    pub nodes: Option<u64>,
    /// The number of worker nodes, which also enable the deployment and swarm workloads. By default
    /// one seed in six has one or two, unless `store_only` or `nodes` is set.
    pub workers: Option<u64>,
    /// The number of shards. By default the seed draws 1–3.
    pub shards: Option<u16>,
    /// The Raft timing profile. By default the seed draws one.
    pub profile: Option<Profile>,
    /// Whether to run only the KV workload, mostly with slow timers. Tasks, calls, locks and policy
    /// swaps each take several log entries, so without them a seed costs a quarter or less, and
    /// more seeds exercise the log itself.
    pub store_only: bool,
    /// Whether to run random workflows as well.
    pub workflows: bool,
    /// Whether to run sessions, and readers of their events, as well.
    pub sessions: bool,
    /// Whether to run tasks with fairness keys and quotas as well.
    pub quotas: bool,
    /// Whether completed tasks move to disk within seconds, and clients read them back.
    pub archive: bool,
    /// Whether clients delete data, and an operator compacts the cluster.
    pub compaction: bool,
    /// The schedule indexes of the faults to inject. By default all are injected.
    pub only: Option<BTreeSet<usize>>,
}

const SECONDS: u64 = 72;
/// The Raft timing profiles, by name.
pub const PROFILES: [(&str, Profile); 3] =
    [("default", Profile::Default), ("lan", Profile::Lan), ("wan", Profile::Wan)];
/// The largest one-way delay in a WAN cluster, in microseconds.
const WAN_US_MAX: u64 = 60_000;
/// Size limits that make the log compact within a run, after a few hundred entries.
const LOG_SMALL: LogSize =
    LogSize { bytes_per_snapshot: 32 << 10, bytes_kept: 2 << 10, bytes_held: 128 << 10 };
/// The largest cluster size. Larger clusters exercise nothing new.
pub const NODES_MAX: u64 = 9;
/// The most worker nodes. All nodes are connected to each other, so each costs more than the last.
pub const WORKERS_MAX: u64 = 16;
/// Shorter than the longest faults of a worker node.
const REMOVE_WORKERS_AFTER: Duration = Duration::from_secs(8);

impl Default for Plan {
    fn default() -> Self {
        Self {
            faults: Faults::none(),
            rate: None,
            seconds: SECONDS,
            nodes: None,
            workers: None,
            shards: None,
            profile: None,
            store_only: false,
            workflows: false,
            sessions: false,
            quotas: false,
            archive: false,
            compaction: false,
            only: None,
        }
    }
}

impl Plan {
    /// The command that replays `seed` under this plan.
    pub fn command(&self, seed: u64) -> String {
        let Self {
            faults,
            rate,
            seconds,
            nodes,
            workers,
            shards,
            profile,
            store_only,
            workflows,
            sessions,
            quotas,
            archive,
            compaction,
            only,
        } = self;
        let mut command = format!("quorate sim replay {seed}");
        let mut flag = |name: &str, value: String| command.push_str(&format!(" --{name} {value}"));
        if let Some(rate) = rate {
            flag("rate", rate.to_string());
        }
        if *seconds != SECONDS {
            flag("seconds", seconds.to_string());
        }
        if let Some(nodes) = nodes {
            flag("nodes", nodes.to_string());
        }
        if let Some(workers) = workers {
            flag("workers", workers.to_string());
        }
        if let Some(shards) = shards {
            flag("shards", shards.to_string());
        }
        if let Some((name, _)) = PROFILES.iter().find(|(_, known)| Some(*known) == *profile) {
            flag("profile", (*name).to_owned());
        }
        if let Some(only) = only {
            let numbers: Vec<String> = only.iter().map(usize::to_string).collect();
            flag("only", if numbers.is_empty() { "none".to_owned() } else { numbers.join(",") });
        }
        for name in enabled_bugs(faults) {
            flag("fault", name);
        }
        if *store_only {
            command.push_str(" --store-only");
        }
        if *workflows {
            command.push_str(" --workflows");
        }
        if *sessions {
            command.push_str(" --sessions");
        }
        if *quotas {
            command.push_str(" --quotas");
        }
        if *archive {
            command.push_str(" --archive");
        }
        if *compaction {
            command.push_str(" --compaction");
        }
        command
    }
}

/// Keeps about ten completed tasks in memory.
const ARCHIVE_SOON: ArchiveLimits =
    ArchiveLimits { memory_bytes: 10 << 10, session_bytes: 1 << 10, ..ArchiveLimits::DEFAULT };

/// The parameters of one run, drawn from its seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Knobs {
    pub(crate) nodes: u64,
    /// The worker nodes that the operator keeps in the cluster.
    pub(crate) workers: u64,
    /// The time after which the cluster removes a worker that is down.
    pub(crate) remove_workers_after: Option<Duration>,
    pub(crate) rate: u64,
    /// Either one combined group, or the system group and two or three shards.
    pub(crate) layout: ShardLayout,
    pub(crate) sync_us_max: u64,
    pub(crate) delay_us_max: u64,
    pub(crate) loss_ppm: u32,
    pub(crate) repeat_ppm: u32,
    pub(crate) gap_ms: u64,
    pub(crate) fault_ppm: u32,
    pub(crate) compaction: Compaction,
    pub(crate) log_size: LogSize,
    pub(crate) profile: Profile,
    /// The largest errors of clocks: in their rate, and in their wall time.
    pub(crate) skew_ppm: u64,
    pub(crate) wall_off_ms: u64,
    /// The most voters that membership changes may reach. With 0, only nodes that lost data change.
    pub(crate) voters_max: u64,
    /// The count up to which members become voters by themselves.
    pub(crate) auto_voters: Option<u8>,
    /// If set, some nodes start on an older binary with this feature level and are upgraded later.
    pub(crate) older: Option<u32>,
    /// How many KV changes are retained. In half of the seeds, some watchers fall behind.
    pub(crate) changes_kept: Option<usize>,
    pub(crate) archive: ArchiveLimits,
}

impl Knobs {
    /// Draws the knobs from the freshly seeded `rng`, which then draws the rest of the run.
    pub(crate) fn draw(plan: &Plan, rng: &mut Rng) -> Self {
        // A separate stream, so that fixing these values in the plan changes no other draw.
        let mut side_rng = rng.clone().fork();
        let drawn = match side_rng.below(8) {
            0..6 => 1,
            6 => 2,
            _seven => 3,
        };
        let shards = plan.shards.unwrap_or(drawn);
        // Extra nodes more than double the cost, so only one seed in six changes membership.
        let voters_max = match side_rng.below(24) {
            0 => 3,
            1 | 2 => 5,
            3 => 7,
            _stay => 0,
        };
        // Five nodes cost more than twice as much as three, and seven cost five times as much.
        let drawn = match side_rng.below(96) {
            0 => 7,
            1 | 2 => 5,
            _three => 3,
        };
        let nodes = plan.nodes.unwrap_or(drawn);
        let older = (side_rng.below(16) < 3).then_some(FEATURE_LEVEL_SUPPORTED - 1);
        let wan = side_rng.bernoulli(60_000) && plan.profile.is_none();
        // Timers cost more than requests, so most KV-only seeds use the slowest profile.
        let slow = plan.store_only && side_rng.bernoulli(800_000);
        let changes_kept =
            [None, None, Some(16), Some(64)][usize::try_from(side_rng.below(4)).unwrap_or(0)];
        let log_size = if side_rng.bernoulli(200_000) { LOG_SMALL } else { LogSize::default() };
        let workers = match side_rng.below(12) {
            _ if plan.store_only || plan.nodes.is_some() => 0,
            0 => 1,
            1 => 2,
            _none => 0,
        };
        let remove_workers_after = side_rng.bernoulli(300_000).then_some(REMOVE_WORKERS_AFTER);
        let drawn = 1 + rng.below(6);
        let mut pick = |choices: [u64; 3]| choices[usize::try_from(rng.below(3)).unwrap_or(0)];
        let rare = pick([400, 1_000, 50_000]);
        let narrow = |value: u64| u32::try_from(value).unwrap_or(0);
        let drawn = Self {
            nodes,
            workers: plan.workers.unwrap_or(workers),
            remove_workers_after,
            rate: plan.rate.unwrap_or(drawn),
            layout: ShardLayout::new(shards).unwrap_or(ShardLayout::ONE),
            sync_us_max: pick([500, 2_000, 8_000]),
            delay_us_max: pick([600, 1_500, 3_000]),
            loss_ppm: narrow(pick([0, 1_000, 10_000])),
            repeat_ppm: narrow(pick([0, 0, 1_000])),
            gap_ms: pick([1_500, 9_000, 20_000]),
            fault_ppm: narrow(pick([0, 20_000, 100_000])),
            compaction: Compaction {
                // A restarted node reapplies the entries above its snapshot. Never taking one is
                // expensive but tests recovery best, so one seed in nine does that.
                entries_per_snapshot: pick([150, 800, rare]),
                entries_kept: pick([10, 50, 200]),
            },
            profile: [Profile::Default, Profile::Default, Profile::Lan]
                [usize::try_from(pick([0, 1, 2])).unwrap_or(0)],
            skew_ppm: pick([0, 300, 20_000]),
            wall_off_ms: pick([0, 20, 5_000]),
            log_size,
            voters_max: voters_max.min(plan.nodes.unwrap_or(NODES_MAX)),
            auto_voters: None,
            older,
            changes_kept,
            archive: if plan.archive || plan.compaction {
                ARCHIVE_SOON
            } else {
                ArchiveLimits::DEFAULT
            },
        };
        let profile = if wan || slow { Profile::Wan } else { drawn.profile };
        let delay_us_max = if wan { WAN_US_MAX } else { drawn.delay_us_max };
        Self { profile: plan.profile.unwrap_or(profile), delay_us_max, ..drawn }
    }

    /// Knobs without message loss, clock skew or agent failures.
    pub(crate) fn calm(profile: Profile) -> Self {
        Self {
            nodes: 3,
            workers: 0,
            remove_workers_after: None,
            rate: 1,
            layout: ShardLayout::ONE,
            sync_us_max: 1_000,
            delay_us_max: 1_500,
            loss_ppm: 0,
            repeat_ppm: 0,
            gap_ms: 1,
            fault_ppm: 0,
            compaction: Compaction::default(),
            log_size: LogSize::default(),
            profile,
            skew_ppm: 0,
            wall_off_ms: 0,
            voters_max: 0,
            auto_voters: None,
            older: None,
            changes_kept: None,
            archive: ArchiveLimits::DEFAULT,
        }
    }

    /// Draws a node's clock within the configured skew and offset.
    pub(crate) fn clock(&self, rng: &mut Rng) -> Clock {
        let mut off = |most: u64| {
            let drawn = i64::try_from(rng.below(2 * most + 1)).unwrap_or(0);
            drawn - i64::try_from(most).unwrap_or(0)
        };
        let skew_ppm = i32::try_from(off(self.skew_ppm)).unwrap_or(0);
        let wall_off_us = off(1_000 * self.wall_off_ms);
        Clock { ahead_ns: rng.below(1 << 50), skew_ppm, wall_off_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_includes_plan_flags() {
        assert_eq!(Plan::default().command(7), "quorate sim replay 7");
        let faults = Faults::none().with(|bugs| bugs.vote_acked_early = true);
        let only = Some(BTreeSet::from([12, 3]));
        let shards = Some(3);
        let (profile, store_only, workflows) = (Some(Profile::Lan), true, true);
        let (rate, seconds, nodes, workers) = (Some(100), 9, Some(5), Some(2));
        let plan = Plan {
            faults,
            rate,
            seconds,
            nodes,
            workers,
            shards,
            profile,
            store_only,
            workflows,
            sessions: true,
            quotas: true,
            archive: true,
            compaction: true,
            only,
        };
        let command = "quorate sim replay 7 --rate 100 --seconds 9 --nodes 5 --workers 2 --shards 3 \
                       --profile lan --only 3,12 --fault early-vote --store-only --workflows \
                       --sessions --quotas --archive --compaction";
        assert_eq!(plan.command(7), command);
    }
}
