//! The plans of requests about sessions and events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{SessionRead, ShardCommand};
use quorate_signing::ticket;
use quorate_types::error::check_size;
use quorate_types::query::Consistency;
use quorate_types::queue::Listing;
use quorate_types::service::{Publication, SessionRequest, StateQuery};
use quorate_types::session::{SessionId, SessionPage};
use quorate_types::task_event::{EventDrop, check_events};
use quorate_types::ticket::{TICKET_TTL_MS_MAX, TicketClaims};
use quorate_types::workflow::{EntryContent, JournalWrite, WRITE_BYTES_MAX};
use quorate_types::{Reply, RequestError, TaskId, Token, cbor};

use super::Requests;
use super::plan::{Action, Answer, Plan, Planned, Records};
use super::tasks::{missing, shard_of};
use super::worker::under_lease;
use crate::context::{Ctx, lease_ended};
use crate::frame::reject;
use crate::message::{PendingId, ToStreams};

const PAGE_MAX: u32 = 1000;
/// The sessions that one page of a search examines in each shard, since it runs on the event loop.
const SCAN_MAX: usize = 10_000;

pub(super) fn plan(cx: &Ctx<'_>, request: SessionRequest) -> Planned {
    let layout = cx.config.layout;
    Ok(match request {
        SessionRequest::List(listing, capability, consistency) => {
            Plan::read(consistency, layout.shards(), move |cx, stale| {
                list(cx, &listing, capability.as_deref(), "", stale)
            })
        }
        SessionRequest::Search(listing, capability, text, consistency) => {
            Plan::read(consistency, layout.shards(), move |cx, stale| {
                list(cx, &listing, capability.as_deref(), &text.to_lowercase(), stale)
            })
        }
        SessionRequest::Stop { session, turn, is_operator } => stop(cx, session, turn, is_operator),
        SessionRequest::Get(id, consistency) => {
            get(cx, id.clone(), consistency).with_session(SessionRead::Turns(id))
        }
        SessionRequest::Current(id, consistency) => get(cx, id, consistency),
        SessionRequest::SignTicket(claims) => {
            Plan::read(Consistency::Stale, [], move |cx, _stale| sign_ticket(cx, &claims))
        }
        SessionRequest::State(id, query, consistency) => {
            let values = SessionRead::State(id.clone(), query.clone());
            Plan::read(consistency, [id.group(layout)], move |cx, _stale| state(cx, &id, &query))
                .with_session(values)
        }
        SessionRequest::TurnState(task, token, query, consistency) => {
            let read = Plan::run(move |requests, cx, id| {
                requests.read_turn_state(cx, id, task, token, query);
            });
            read.after(consistency, [shard_of(cx, task)?])
        }
        SessionRequest::Configure(id, settings) => {
            Plan::propose(id.group(layout), ShardCommand::ConfigureSession(id, settings))
        }
        SessionRequest::Remove { session, force } => {
            Plan::propose(session.group(layout), ShardCommand::RemoveSession(session, force))
        }
        SessionRequest::Publish(publication) => {
            check_events(&publication.events)?;
            publication.drops.iter().try_for_each(EventDrop::check)?;
            check_size("the list of drops", cbor::length(&publication.drops), WRITE_BYTES_MAX)?;
            let Publication { task, token, .. } = publication;
            under_lease(cx, task, token, |id| ToStreams::Publish(id, Box::new(publication)))?
        }
        SessionRequest::Deliver(to, delivery) => {
            let mut groups = delivery.messages.iter().map(|it| layout.group_of_submission(&it.1));
            if delivery.messages.is_empty() || groups.any(|group| group != to) {
                return Err(RequestError::Invalid(format!("the delivery is not for shard {to}")));
            }
            Plan::propose(to, ShardCommand::Deliver(delivery))
        }
    })
}

fn get(cx: &Ctx<'_>, id: SessionId, consistency: Consistency) -> Plan {
    let group = id.group(cx.config.layout);
    Plan::read(consistency, [group], move |cx, _stale| {
        let view = cx.view.group(group).and_then(|shard| shard.session(&id));
        view.map(|view| Reply::Session(Box::new(view))).ok_or_else(|| id.not_found())
    })
}

fn sign_ticket(cx: &Ctx<'_>, claims: &TicketClaims) -> Answer {
    // A worker node chooses the expiry by its own clock, and must not get a ticket that lasts.
    let latest = cx.now.wall + Duration::from_millis(2 * TICKET_TTL_MS_MAX);
    if claims.expires > latest {
        let reason = "the ticket would last more than a day; compare the nodes' clocks";
        return Err(RequestError::Invalid(reason.to_owned()));
    }
    Ok(Reply::SessionTicket(ticket::sign(claims, cx.config.node, &cx.config.signer)))
}

fn stop(cx: &Ctx<'_>, session: SessionId, turn: TaskId, is_operator: bool) -> Plan {
    let group = session.group(cx.config.layout);
    let plan = Plan::propose_with(group, move |cx| {
        // The ledger answers for a task that has ended, or belongs to another session.
        let shard = cx.view.group(group).filter(|shard| shard.session_of(turn) == Some(&session));
        let pauses = shard.and_then(|shard| shard.pauses_on_failure(turn, cx.view.system()));
        if pauses == Some(false) && !is_operator {
            let reason = format!("the handler of turn {turn} does not pause on failure");
            return Err(RequestError::Denied(reason));
        }
        Ok(ShardCommand::StopTurn(session, turn, pauses == Some(true)).into())
    });
    plan.after(Consistency::Linearizable, [group])
}

/// A delivery is never refused, so the sender's leader checks the limits in its own replica of the
/// receiving shard.
pub(super) fn check_sends(cx: &Ctx<'_>, write: &JournalWrite) -> Result<(), RequestError> {
    let mut by_shard = BTreeMap::<_, BTreeSet<_>>::new();
    for entry in &write.entries {
        let EntryContent::Send(turn) = &entry.content else { continue };
        // The ledger refuses the write if any of these is absent.
        let Some(namespace) = cx.view.namespace_of(write.task) else { continue };
        let Some(named) = SessionId::of(&turn.spec) else { continue };
        if cx.view.shard_of(write.task).is_some_and(|it| it.has_step(write.task, &entry.name)) {
            continue;
        }

        let id = SessionId::new(namespace, named.capability(), named.name());
        by_shard.entry(id.group(cx.config.layout)).or_default().insert(id);
    }

    let mut shards = by_shard.iter().filter_map(|(group, ids)| Some((cx.view.group(*group)?, ids)));
    shards.try_for_each(|(shard, ids)| {
        shard.check_own_session(write.task, ids)?;
        shard.check_sends(ids)
    })
}

fn state(cx: &Ctx<'_>, id: &SessionId, query: &StateQuery) -> Answer {
    let shard = cx.view.group(id.group(cx.config.layout)).ok_or_else(|| id.not_found())?;
    shard.session_state(id, query).map(Reply::SessionState)
}

impl Requests {
    /// Only a view that has the lease knows the session, and so the parts to load.
    fn read_turn_state(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        task: TaskId,
        token: Token,
        query: StateQuery,
    ) {
        let session = match leased_session(cx, task, token) {
            Ok(session) => session,
            Err(error) => return self.finish(cx, id, reject(error)),
        };

        let values = Records::Session(SessionRead::State(session.clone(), query.clone()));
        let read = Action::Read(Box::new(move |cx, _stale| state(cx, &session, &query)));
        self.act_with_records(cx, id, values, read, false);
    }
}

fn leased_session(cx: &Ctx<'_>, task: TaskId, token: Token) -> Result<SessionId, RequestError> {
    cx.view.namespace_of(task).ok_or_else(|| missing(cx, task))?;
    if cx.view.lease(task).is_none_or(|lease| lease.token != token) {
        return Err(lease_ended(task, token));
    }

    let id = cx.view.shard_of(task).and_then(|shard| shard.session_of(task));
    id.cloned().ok_or_else(|| RequestError::Invalid(format!("task {task} is no turn of a session")))
}

/// A capability and a name may contain any separator, so the cursor has the length of the first.
fn cursor_of(id: &SessionId) -> String {
    format!("{}:{}{}", id.capability().len(), id.capability(), id.name())
}

fn parse_cursor(cursor: &str) -> Option<(&str, &str)> {
    let (length, rest) = cursor.split_once(':')?;
    rest.split_at_checked(length.parse().ok()?)
}

/// Lists the sessions whose name contains `text`, which is in lower case.
fn list(
    cx: &Ctx<'_>,
    listing: &Listing,
    capability: Option<&str>,
    text: &str,
    stale: bool,
) -> Answer {
    let invalid = || RequestError::Invalid("the cursor is not from a page of sessions".to_owned());
    let last =
        listing.cursor.as_deref().map(|it| parse_cursor(it).ok_or_else(invalid)).transpose()?;
    let (first, name) = last.unwrap_or_default().max((capability.unwrap_or_default(), ""));
    let after = SessionId::new(&listing.namespace, first, name);
    let limit = listing.limit.clamp(1, PAGE_MAX) as usize;

    let mut found = Vec::new();
    // The page ends where the first shard's scan does, or the next one would skip sessions.
    let mut scanned_to: Option<&SessionId> = None;
    for shard in cx.view.shards() {
        let is_wanted = |id: &&SessionId| capability.is_none_or(|it| it == id.capability());
        let ids = shard.sessions_after(&after).take_while(is_wanted);
        let scanned = ids.take(SCAN_MAX).enumerate().inspect(|(nth, id)| {
            if nth + 1 == SCAN_MAX {
                scanned_to = Some(scanned_to.map_or(*id, |other| other.min(*id)));
            }
        });

        let matches = scanned.filter(|(_nth, id)| id.name().to_lowercase().contains(text));
        found.extend(matches.take(limit + 1).map(|(_nth, id)| (id, shard)));
    }

    found.retain(|(id, _shard)| scanned_to.is_none_or(|end| *id <= end));
    found.sort_by_key(|(id, _shard)| *id);
    let end = if found.len() > limit { Some(found[limit - 1].0) } else { scanned_to };
    found.truncate(limit);

    let mut page = SessionPage::default();
    page.stale = stale;
    page.cursor = end.map(cursor_of);
    page.sessions = found.into_iter().filter_map(|(id, shard)| shard.listed_session(id)).collect();
    Ok(Reply::Sessions(page))
}
