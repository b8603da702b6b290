//! Renders the metrics of the transport, the log, Raft, the plugins, the council and the process.
//! Counters are read only during a scrape, so nothing here is on a hot path.

mod process;

pub(crate) use process::anonymous_bytes;

use std::sync::Arc;

use openraft_rt_tokio::TokioRuntime;
use quorate_bft_runtime::{CouncilHandle, CouncilMetrics as CouncilCounts};
use quorate_raft::GroupStatus;
use quorate_runtime::Groups;
use quorate_storage::{Log, LogCounts};
use quorate_transport::{Counts, LaneCounts, PeerState, Peers, Transport};
use quorate_types::Lane;
use quorate_types::metrics::Page;
use quorate_wasm::{AgentHosts, CompileCounts, GuardCounts};

use crate::disk::FileDisk;
use crate::plugins::policies::Policies;

pub(crate) struct MetricSources {
    pub(crate) transport: Transport,
    pub(crate) log: Log<TokioRuntime, FileDisk>,
    pub(crate) disk: FileDisk,
    pub(crate) groups: Groups<TokioRuntime, FileDisk>,
    pub(crate) policies: Policies,
    pub(crate) agents: Arc<AgentHosts>,
    pub(crate) council: Option<CouncilHandle<TokioRuntime, FileDisk>>,
}

impl MetricSources {
    pub(crate) fn write(&self, page: &mut Page) {
        transport(page, &self.transport.counts(), &self.transport.peers());
        log(page, &self.log.counts());
        let help = "Duration of the fsyncs of the log.";
        page.histogram("quorate_fsync_seconds", help, &self.disk.log_syncs());
        self::groups(page, &self.groups.statuses());
        guards(page, &self.policies.guards(), self.policies.fallback_pools());
        let engines = [("policy", self.policies.compiles()), ("agent", self.agents.compiles())];
        compiles(page, engines);
        if let Some(council) = &self.council {
            self::council(page, &council.counts());
        }
        process::write(page);
    }
}

const fn lane_name(lane: Lane) -> &'static str {
    match lane {
        Lane::Append => "append",
        Lane::Vote => "vote",
        Lane::Snapshot => "snapshot",
        Lane::Gossip => "gossip",
        Lane::Call => "call",
        Lane::Control => "control",
        Lane::Blob => "blob",
    }
}

fn transport(page: &mut Page, counts: &Counts, peers: &Peers) {
    lanes(page, counts);
    connections(page, counts);
    let up = peers.values().filter(|peer| peer.state == PeerState::Up).count();
    page.gauge("quorate_transport_peers_up", "Members that are currently connected.", up);
}

fn lanes(page: &mut Page, counts: &Counts) {
    let by_lane = |of: fn(&LaneCounts) -> u64| {
        Lane::ALL.map(|lane| ([("lane", lane_name(lane))], of(&counts.lane(lane))))
    };
    for (name, help, of) in [
        (
            "quorate_transport_frames_sent_total",
            "Frames written to peers.",
            (|lane| lane.frames_sent) as fn(&LaneCounts) -> u64,
        ),
        ("quorate_transport_frames_received_total", "Frames read from peers.", |lane| {
            lane.frames_received
        }),
        (
            "quorate_transport_sent_bytes_total",
            "Bytes in the bodies of frames written to peers.",
            |lane| lane.bytes_sent,
        ),
        (
            "quorate_transport_received_bytes_total",
            "Bytes in the bodies of frames read from peers.",
            |lane| lane.bytes_received,
        ),
    ] {
        page.counters(name, help, by_lane(of));
    }
    let dropped = Lane::ALL.into_iter().flat_map(|lane| {
        let count = counts.lane(lane);
        [
            ("full", count.refused_full),
            ("unconnected", count.refused_unconnected),
            ("too_large", count.refused_too_large),
            ("connection_lost", count.lost),
        ]
        .map(|(reason, count)| ([("lane", lane_name(lane)), ("reason", reason)], count))
    });
    let help = "Frames dropped before reaching a connection, by reason.";
    page.counters("quorate_transport_frames_dropped_total", help, dropped);
}

fn connections(page: &mut Page, counts: &Counts) {
    for (name, help, count) in [
        (
            "quorate_transport_connections_total",
            "Connections to members on which all lanes opened.",
            counts.connections,
        ),
        (
            "quorate_transport_redials_total",
            "Failed dials of members; each is retried.",
            counts.dials_failed,
        ),
        (
            "quorate_transport_wrong_identity_total",
            "Dials answered by a different key than the member's.",
            counts.wrong_identity,
        ),
        (
            "quorate_transport_strangers_refused_total",
            "Connections from non-members, refused after the handshake.",
            counts.unknown_peers_refused,
        ),
        (
            "quorate_transport_malformed_total",
            "Connections closed because the peer broke the framing.",
            counts.malformed,
        ),
        (
            "quorate_transport_pings_failed_total",
            "Connections closed because pings failed.",
            counts.pings_failed,
        ),
        (
            "quorate_transport_lanes_reopened_total",
            "Lanes reopened on an existing connection.",
            counts.lanes_reopened,
        ),
    ] {
        page.counter(name, help, count);
    }
}

fn log(page: &mut Page, counts: &LogCounts) {
    for (name, help, count) in [
        ("quorate_log_syncs_total", "Writes to the log, each with its fsync.", counts.syncs),
        ("quorate_log_written_bytes_total", "Bytes written to the log.", counts.bytes),
        ("quorate_log_batches_total", "Group commits made durable.", counts.batches),
        ("quorate_log_operations_total", "Operations in durable group commits.", counts.operations),
    ] {
        page.counter(name, help, count);
    }
    let help = "Operations in the largest group commit.";
    page.gauge("quorate_log_batch_operations_max", help, counts.batch_operations_max);
}

fn groups(page: &mut Page, statuses: &[GroupStatus]) {
    let names: Vec<String> = statuses.iter().map(|status| status.group.to_string()).collect();
    let of = |value: fn(&GroupStatus) -> u64| {
        let values = names.iter().zip(statuses);
        values.map(move |(name, status)| ([("group", name.as_str())], value(status)))
    };
    for (name, help, value) in [
        (
            "quorate_raft_last_log_index",
            "Index of the last log entry.",
            (|status| status.last_log.0) as fn(&GroupStatus) -> u64,
        ),
        ("quorate_raft_committed_index", "Highest index known to be committed.", |status| {
            status.committed.0
        }),
        ("quorate_raft_snapshot_index", "Last index in the latest snapshot.", |status| {
            status.snapshot.0
        }),
        ("quorate_raft_purged_index", "Last index purged from the log.", |status| status.purged.0),
    ] {
        page.gauges(name, help, of(value));
    }
    let ages = names.iter().zip(statuses).filter_map(|(name, status)| {
        Some(([("group", name.as_str())], status.quorum_ack_age?.as_secs_f64()))
    });
    let help = "On a leader, time since a quorum last responded.";
    page.gauges("quorate_raft_quorum_ack_age_seconds", help, ages);
}

fn council(page: &mut Page, counts: &CouncilCounts) {
    for (name, help, value) in [
        ("quorate_council_height", "Last height decided on this node.", counts.height),
        ("quorate_council_epoch", "Incremented by each membership change.", counts.epoch),
        (
            "quorate_council_votes",
            "1 if this node votes, 0 if it only follows.",
            u64::from(counts.votes),
        ),
        ("quorate_council_liars", "Members proven to be Byzantine.", counts.equivocators),
    ] {
        page.gauge(name, help, value);
    }
    for (name, help, count) in [
        ("quorate_council_decided_total", "Values decided.", counts.decided),
        (
            "quorate_council_rounds_lost_total",
            "Rounds that ended without a decision.",
            counts.rounds_lost,
        ),
        (
            "quorate_council_signatures_checked_total",
            "Vote signatures verified.",
            counts.signatures,
        ),
    ] {
        page.counter(name, help, count);
    }
}

fn guards(page: &mut Page, counts: &[(String, GuardCounts)], fallback_pools: u64) {
    let by_policy = |of: fn(&GuardCounts) -> u64| {
        counts.iter().map(move |(policy, count)| ([("policy", policy.as_str())], of(count)))
    };
    let failures = counts.iter().flat_map(|(policy, count)| {
        [
            ("trap", count.traps),
            ("deadline", count.over_budget),
            ("illegal", count.illegal),
            ("refused", count.refused),
        ]
        .map(|(kind, count)| ([("policy", policy.as_str()), ("kind", kind)], count))
    });
    page.counters(
        "quorate_policy_failures_total",
        "Calls of a policy component that failed: traps, missed deadlines (fuel or time), illegal \
         picks, refused tables.",
        failures,
    );
    let help = "Decisions made by the native fallback instead of a component.";
    page.counters("quorate_policy_fallbacks_total", help, by_policy(|count| count.fallbacks));
    let help = "Policy instances restarted after a failure.";
    page.counters("quorate_policy_restarts_total", help, by_policy(|count| count.restarts));
    page.counter(
        "quorate_policy_stand_ins_total",
        "Pools started on the native fallback because the component was unavailable on this node.",
        fallback_pools,
    );
}

fn compiles(page: &mut Page, engines: [(&str, CompileCounts); 2]) {
    let samples = engines.into_iter().flat_map(|(engine, count)| {
        [
            ("memory", count.from_memory),
            ("disk", count.from_disk),
            ("compiler", count.compiled),
            ("refused", count.refused),
        ]
        .map(|(from, count)| ([("engine", engine), ("from", from)], count))
    });
    let help = "Component loads, by source of the compiled code: a cache or the compiler.";
    page.counters("quorate_component_compiles_total", help, samples);
}
