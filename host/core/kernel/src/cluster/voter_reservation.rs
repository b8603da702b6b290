//! Reserves voters in the system group while a group's voters change, so that none of them is
//! removed from the cluster meanwhile, even if the two groups have different leaders.
//!
//! The leader reserves the old and new voters, changes the group, and trims the reservation to the
//! new voters. Only then does it reply, so the client's next request sees the result. If the change
//! or the leader fails, extra nodes stay reserved until the next voter change. A group has one
//! reservation, so its leader makes one change at a time.

use quorate_types::member::{MemberRequest, NewVoters};
use quorate_types::{Reply, Request};

use super::Cluster;
use crate::context::Ctx;
use crate::frame::OpResult;
use crate::io::GroupChange;
use crate::message::{PendingId, Purpose, Target, ToRequests};
use crate::request::Requests;

impl Cluster {
    pub(super) fn reserve_and_change(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        mut change: NewVoters,
    ) {
        self.voter_changes.insert(id, change.clone());
        // An even number lacks a lost voter's successor, so it passes over no learner.
        let is_chosen = requests.member_request(id).is_some() && change.voters.len() % 2 == 1;
        change.voters.extend(self.members.voters(change.group));
        // In old data, a voter can be missing from the list. It cannot be reserved or removed.
        change.voters.retain(|voter| cx.view.member_list().get(*voter).is_some());
        if let Some(timeout) = requests.time_left(cx, id) {
            let request = if is_chosen {
                Request::ReserveChosen(change)
            } else {
                Request::Membership(MemberRequest::Reserve(change))
            };
            cx.request(Purpose::ReserveVoters(id), Target::SYSTEM, request, timeout);
        }
    }

    pub(super) fn on_reserved(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        result: OpResult,
    ) {
        match (requests.time_left(cx, id).and(self.voter_changes.get(&id)), result) {
            (Some(change), Ok(_)) => change_voters(cx, id, change.clone()),
            // The reservation failed, or the client is gone.
            (_, result) => {
                self.voter_changes.remove(&id);
                cx.finish(id, result);
            }
        }
    }

    pub(super) fn trim_reservation(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        change: NewVoters,
    ) {
        let Some(timeout) = requests.time_left(cx, id) else { return };
        // The change stays in flight, or this trim could undo the next change's reservation.
        self.voter_changes.insert(id, change.clone());
        let request = Request::Membership(MemberRequest::Reserve(change));
        cx.request(Purpose::TrimReservation(id), Target::SYSTEM, request, timeout);
    }

    pub(super) fn on_trimmed(&mut self, cx: &mut Ctx<'_>, id: PendingId, result: OpResult) {
        self.voter_changes.remove(&id);
        if let Err(error) = result {
            tracing::warn!(?error, "former voters stay reserved until voters are set again");
        }
        cx.reply(id, Reply::Done);
    }
}

fn change_voters(cx: &mut Ctx<'_>, id: PendingId, NewVoters { group, voters }: NewVoters) {
    let ticket = cx.change_group(group, GroupChange::Voters(voters));
    cx.post(ToRequests::Bind(ticket, id));
}
