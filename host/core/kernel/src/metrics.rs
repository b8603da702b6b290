//! What a kernel says of itself in numbers.

use quorate_dispatch::Toll;
use quorate_types::{GroupId, PolicyEpoch};

use crate::kernel::Kernel;

/// A number for operators. Monotonic within a life where its name ends in `_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Figure {
    /// Its name.
    pub name: &'static str,
    /// What it counts.
    pub help: &'static str,
    /// The version of the policy that it is about, where there is one figure for each.
    pub epoch: Option<PolicyEpoch>,
    /// It.
    pub value: u64,
}

/// What a kernel has counted up to one moment. Taken after every step and read now and then, so it
/// gets its names only in `list`.
#[derive(Clone, Debug)]
pub struct Counts {
    /// In the order of `PLAIN`.
    plain: [u64; PLAIN.len()],
    tolls: Vec<(PolicyEpoch, Toll)>,
}

/// Of each figure that there is once its name, and what it counts.
const PLAIN: [(&str, &str); 9] = [
    ("quorate_calls_total", "Calls begun at this node's door."),
    ("quorate_call_retries_total", "Attempts of calls beyond their first."),
    ("quorate_calls_in_flight", "Calls at this node's door without an end."),
    ("quorate_raft_term", "The system group's term, as this node knows."),
    ("quorate_raft_applied_index", "Entries that the kernel has seen applied, over all groups."),
    ("quorate_raft_is_leader", "Whether this node leads the system group, 1 or 0."),
    ("quorate_raft_groups_led", "Groups that this node leads."),
    ("quorate_assignments_total", "Leases given since this node began to lead."),
    ("quorate_policy_epoch", "The activation of the balancer that this node routes by."),
];

impl Kernel {
    /// What it has counted up to this moment.
    pub fn counts(&self) -> Counts {
        let system = self.leadership.get(&GroupId::SYSTEM).copied().unwrap_or_default();
        let plain = [
            self.calls.begun,
            self.calls.retried,
            u64::try_from(self.calls.in_flight()).unwrap_or(u64::MAX),
            system.term.0,
            self.applied.values().map(|index| index.0).sum(),
            u64::from(self.leads(GroupId::SYSTEM)),
            u64::try_from(self.leading.len()).unwrap_or(u64::MAX),
            self.leading.values().map(|leading| leading.assigned).sum(),
            self.versions.active.epoch.0,
        ];
        let tolls = self.calls.arms.tolls().iter().map(|(epoch, toll)| (*epoch, *toll)).collect();
        Counts { plain, tolls }
    }
}

impl Counts {
    /// Each with its name; those of one name follow each other.
    pub fn list(&self) -> Vec<Figure> {
        let plain = PLAIN.iter().zip(self.plain);
        let plain = plain.map(|((name, help), value)| Figure { name, help, epoch: None, value });
        let of_versions = [
            (
                "quorate_policy_decisions_total",
                "Choices of the balancer for calls and tasks, by the version that made them.",
                (|toll| toll.decisions) as fn(&Toll) -> u64,
            ),
            (
                "quorate_policy_call_errors_total",
                "Calls that failed or ran out of time, by the version that chose their agents.",
                |toll| toll.errors,
            ),
        ];
        let of_versions = of_versions.into_iter().flat_map(|(name, help, value)| {
            self.tolls.iter().map(move |(epoch, toll)| Figure {
                name,
                help,
                epoch: Some(*epoch),
                value: value(toll),
            })
        });
        plain.chain(of_versions).collect()
    }
}
