//! Decides when placement runs and on which state, and proposes its assignments.
//!
//! If the next entry of a lone shard is small, placement runs on the state that this entry will
//! produce, and the assignments join it. A submission and its lease then take one commit, and so do
//! a hosted agent's result and its next lease. Leaders of several shards take turns by a state that
//! all of them can see, so they never predict.

use quorate_ledger::ShardCommand;
use quorate_types::{Digest, GroupId, ShardLayout};

use super::Leader;
use super::duties::Proposal;
use super::round::{ASSIGN_BATCH, Round};
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::routing::Routing;

impl Leader {
    /// Assigns the tasks of these shards that can be assigned now.
    pub(super) fn assign(
        &mut self,
        cx: &mut Ctx<'_>,
        cluster: &Cluster,
        routing: &mut Routing,
        shards: Vec<GroupId>,
    ) {
        let is_due = self.round_timers.start_round(cx.now.mono);
        // One round per entry is cheaper than one per step, and sees more tasks and free slots.
        if !shards.is_empty() && shards.iter().all(|shard| cx.is_committing(*shard)) {
            if is_due {
                self.round_timers.invalidate();
            }
            return;
        }
        let lone = shards.first().filter(|_shard| cx.config.layout == ShardLayout::ONE);
        if let Some(view) = lone.and_then(|shard| cx.predict(*shard)) {
            let predicted = Some(view.system().task_digest());
            self.run_round(&mut cx.with_view(&view), (cluster, routing), shards, predicted);
        } else if is_due {
            // The limit on assignments in flight ends the loop.
            while self.run_round(cx, (cluster, routing), shards.clone(), None) {}
        }
    }

    /// Returns whether the round ended because a command was full.
    fn run_round(
        &mut self,
        cx: &mut Ctx<'_>,
        (cluster, routing): (&Cluster, &mut Routing),
        mut shards: Vec<GroupId>,
        predicted: Option<Digest>,
    ) -> bool {
        shards.retain(|group| {
            let Some(shard) = cx.view.group(*group) else { return false };
            let time = cx.ledger_time(*group);
            if let Some(at) = shard.next_ready(time) {
                self.round_timers.wake_after(cx.now.mono, at.since(time));
            }
            self.placement.can_assign(shard)
        });
        let round =
            Round::new(&shards, cluster, &self.offers, &mut self.placement, &mut self.round_timers);
        let mut is_full = false;
        for (group, batch) in round.run(cx, routing) {
            let Some(led) = self.groups.get_mut(&group) else { continue };
            let assignments = batch.assignments.clone();
            is_full |= assignments.len() >= ASSIGN_BATCH;
            let command = match predicted {
                Some(digest) => ShardCommand::AssignIf(digest, assignments),
                None => ShardCommand::Assign(assignments),
            };
            led.propose(cx, group, command, Proposal::Assign(batch));
        }
        is_full
    }
}
