//! The gauges of a node's health, and of the work that cannot proceed.

use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_kernel::SecretKeys;
use quorate_kernel::{HealthGauges, Input};
use quorate_ledger::StoreGauge;
use quorate_types::doctor::{BlobFacts, DiskSpace, Resources, StuckWork};
use quorate_types::metrics::Page;
use quorate_types::rotation::SecretReport;
use quorate_types::{Disk, GroupId, Network, NodeService as _, Time};

use super::Handle;

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    /// Gives the kernel a sample of the machine, unless the kernel is too busy to take it.
    pub fn report_resources(&self, resources: Resources) {
        self.parts.mailbox.inputs.push(Input::Resources(resources)).ok();
    }

    /// Gives the kernel the ciphers of the node's cluster secrets, and the account to report.
    /// Returns false if its queue is full or closed.
    pub fn report_secrets(&self, keys: SecretKeys, report: SecretReport) -> bool {
        self.parts.mailbox.inputs.push(Input::Secrets(keys, Box::new(report))).is_ok()
    }

    fn health(&self) -> Arc<HealthGauges> {
        Arc::clone(&self.lock().health)
    }

    pub(super) fn write_health(&self, page: &mut Page) {
        let health = self.health();
        let is_ready = u8::from(self.ready().is_ok());
        page.gauge("quorate_ready", "1 if /readyz succeeds, otherwise 0.", is_ready);
        let leaders = health.leaders.iter().map(|(group, it)| (*group, it.map_or(0, |it| it.0)));
        let help = "Node id of the leader, or 0 if this node has lost it or the group's quorum.";
        write_groups(page, "quorate_raft_leader", help, leaders);
        let help = "Members that answer this node only through other members.";
        page.gauge("quorate_links_cut", help, health.links_cut);
        write_resources(page, &health.resources);
        if !self.parts.groups.is_worker() {
            let voters = health.voters.iter().map(|(group, count)| (*group, *count));
            write_groups(page, "quorate_raft_voters", "Voters of the group.", voters);
            let help = "Voters that each group should have.";
            page.gauge("quorate_raft_voters_wanted", help, health.voters_wanted);
            let help = "Packs of tasks or sessions of which this server cannot get a valid copy, up to 100.";
            page.gauge("quorate_archive_packs_unreadable", help, health.unreadable_packs.len());
            write_blobs(page, health.blobs.as_ref());
            write_backup(page, self.parts.groups.view(GroupId::SYSTEM).last_backup());

            let views = self.views();
            let now = self.cluster_time((self.parts.wall)());
            write_work(page, &views.stuck_work(now, health.archived_max));
            write_stores(page, &views.store_gauges(health.archived_max));
        }
    }

    /// Without a quorum the log cannot record that nodes are down, so this node's links decide.
    pub(super) fn write_nodes(&self, page: &mut Page) {
        let (views, health) = (self.views(), self.health());
        let members = views.nodes().filter(|node| !views.member_list().is_former(node.id));
        let (up, down): (Vec<_>, Vec<_>) = members
            .partition(|node| node.down.is_none() && !health.unrecorded_down.contains(&node.id));
        let samples = [([("status", "up")], up.len()), ([("status", "down")], down.len())];
        page.gauges("quorate_nodes", "Registered nodes, by status.", samples);
    }
}

fn write_groups<V: std::fmt::Display>(
    page: &mut Page,
    name: &str,
    help: &str,
    values: impl Iterator<Item = (GroupId, V)>,
) {
    let values: Vec<_> = values.map(|(group, value)| (group.to_string(), value)).collect();
    page.gauges(name, help, values.iter().map(|(group, it)| ([("group", group.as_str())], it)));
}

fn write_resources(page: &mut Page, resources: &Resources) {
    if let Some(DiskSpace { free, size }) = resources.disk {
        page.gauge("quorate_disk_free_bytes", "Free space for the data directory.", free);
        page.gauge("quorate_disk_size_bytes", "Size of the data directory's file system.", size);
    }
    if let Some(expiry) = resources.certificate_expiry {
        let help = "Expiry of the API's certificate, in seconds since 1970.";
        page.gauge("quorate_certificate_expiry_timestamp_seconds", help, expiry.as_millis() / 1000);
    }
}

/// Both gauges are 0 until the server has checked its copies.
fn write_blobs(page: &mut Page, blobs: Option<&BlobFacts>) {
    let help = "Referenced blobs of which this server has no valid copy.";
    page.gauge("quorate_blobs_missing", help, blobs.map_or(0, |blobs| blobs.missing));
    let help = "Missing blobs of which no other server has a valid copy either.";
    page.gauge("quorate_blobs_lost", help, blobs.map_or(0, |blobs| blobs.lost));
}

fn write_backup(page: &mut Page, taken: Option<Time>) {
    let help = "Start of the last complete backup, in seconds since 1970, or 0 if there is none.";
    let seconds = taken.map_or(0, |taken| taken.as_millis() / 1000);
    page.gauge("quorate_last_backup_timestamp_seconds", help, seconds);
}

fn write_work(page: &mut Page, work: &StuckWork) {
    let help = "Queues with a ready task that no live agent can take, up to 100.";
    page.gauge("quorate_task_queues_unserved", help, work.unserved.len());
    let paused: u64 = work.paused_runs.iter().map(|runs| runs.count).sum();
    page.gauge("quorate_runs_paused", "Runs that are paused after a failure.", paused);
    let waiting = work.deployments.iter().filter(|deployment| deployment.is_waiting).count();
    let help = "Deployments with replicas that cannot run, up to 100.";
    page.gauge("quorate_deployments_waiting", help, waiting);
    let help = "Policy rollouts whose canary stage should have ended.";
    page.gauge("quorate_rollouts_overdue", help, work.rollouts.len());
}

fn write_stores(page: &mut Page, gauges: &[StoreGauge<'_>]) {
    let groups: Vec<_> = gauges.iter().map(|gauge| gauge.group.to_string()).collect();
    let of = |amount: fn(&StoreGauge<'_>) -> u64| {
        groups.iter().zip(gauges).map(move |(group, gauge)| {
            // Kubernetes gives every series a label `namespace` of its own.
            let namespace = ("capped_namespace", gauge.namespace.unwrap_or_default());
            ([("group", group.as_str()), ("store", gauge.name), namespace], amount(gauge))
        })
    };

    let help = "The records or bytes in a store, or under a namespace's cap.";
    page.gauges("quorate_store_used", help, of(|gauge| gauge.used));
    page.gauges("quorate_store_limit", "The limit of quorate_store_used.", of(|gauge| gauge.limit));
}
