//! Calls that agents of this node are asked to do. The node that hosts an agent
//! grants the permits: beyond its slots and a short queue for each, a call is
//! refused as busy before it begins, and the caller's router picks again. At its
//! deadline a call is cancelled, whether its caller's node says so or not. An agent
//! that cannot do it now is asked again when it says, if that is before the deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::clocks::Clocks;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::view::CallSpec;
use quorate_types::word::Word;
use quorate_types::{AgentId, CallId, Incarnation, NodeId, Payload, Time};

use crate::ends::AGAIN_MIN;
use crate::frame::{Routed, Said};
use crate::io::{Effect, Now, WorkFault, WorkId, WorkOrder};
use crate::kernel::Kernel;
use crate::supervision::Occasion;

/// Calls that wait for each slot of an agent, beyond the one it works on (bulkhead).
const QUEUED_PER_SLOT: u32 = 3;

#[derive(Debug)]
struct HostedCall {
    from: NodeId,
    call: CallId,
    attempt: u32,
    /// As the agent was given it, and may be again.
    order: WorkOrder,
    given: Time,
    deadline: Time,
    /// Whether its turn has come.
    begun: bool,
    /// Bytes of its reply that were said before the end.
    said_bytes: u64,
}

/// Calls in the hands of this node's agents.
#[derive(Debug, Default)]
pub(crate) struct Hosting {
    works: BTreeMap<WorkId, HostedCall>,
    by_call: BTreeMap<(NodeId, CallId, u32), WorkId>,
    deadlines: Clocks<WorkId>,
    /// When the agents of those that wait are asked again.
    paused: Clocks<WorkId>,
}

impl Hosting {
    /// When time ends a call or has one handed in again.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.first().into_iter().chain(self.paused.first()).min()
    }
}

impl Kernel {
    pub(crate) fn host_call(
        &mut self,
        now: Now,
        from: NodeId,
        (call, attempt): (CallId, u32),
        (agent, incarnation): (AgentId, Incarnation),
        within: Duration,
        spec: CallSpec,
    ) {
        let Some(at) = self.home.residents.place_of(agent, incarnation) else {
            self.say(now, from, call, attempt, Said::Unknown);
            return;
        };
        if self.hosting.by_call.contains_key(&(from, call, attempt)) {
            // The wire promises at most once; a second copy must not run a second time.
            return;
        }
        if !self.home.residents.admit_call(at, QUEUED_PER_SLOT) {
            self.say(now, from, call, attempt, Said::Busy);
            return;
        }
        let life = self.view.node(from).map_or_else(Incarnation::default, |node| node.incarnation);
        let work = self.home.work_id();
        let order = WorkOrder {
            agent: at,
            version: self.version_for(at, spec.capabilities.first()),
            life: incarnation,
            task: None,
            // A node counts its calls anew in each life.
            id: format!("{from}-{life}-{call}"),
            attempt,
            capability: spec.capabilities.first().cloned().unwrap_or_default(),
            content_type: spec.content_type,
            input: Payload::Inline(spec.body),
            trace: spec.trace,
        };
        let (given, deadline) = (now.mono, now.mono + within);
        self.effects.push_back(Effect::StartWork(work, Box::new(order.clone())));
        let (begun, said_bytes) = (false, 0);
        let hosted = HostedCall { from, call, attempt, order, given, deadline, begun, said_bytes };
        self.hosting.works.insert(work, hosted);
        self.hosting.by_call.insert((from, call, attempt), work);
        self.hosting.deadlines.set(work, deadline);
    }

    /// The caller's node wants it no more, or is gone.
    pub(crate) fn drop_hosted(&mut self, from: NodeId, call: CallId, attempt: u32) {
        if let Some(work) = self.hosting.by_call.get(&(from, call, attempt)).copied() {
            self.forget_hosted(work);
            self.effects.push_back(Effect::CancelWork(work));
        }
    }

    /// Hands in again what waited for its agent, and cancels the calls whose deadlines have come. Their
    /// callers tell the end: they have the same deadline, by their own clocks.
    pub(crate) fn settle_hosting(&mut self, now: Now) {
        while let Some(work) = self.hosting.paused.take(now.mono) {
            let Some(hosted) = self.hosting.works.get(&work) else { continue };
            let version = self.version_for(hosted.order.agent, Some(&hosted.order.capability));
            let order = WorkOrder { version, ..hosted.order.clone() };
            self.effects.push_back(Effect::StartWork(work, Box::new(order)));
        }
        while let Some(work) = self.hosting.deadlines.take(now.mono) {
            self.forget_hosted(work);
            self.effects.push_back(Effect::CancelWork(work));
        }
    }

    pub(crate) fn drop_hosted_for(&mut self, peer: NodeId) {
        let orphaned: Vec<WorkId> = self
            .hosting
            .works
            .iter()
            .filter(|(_work, hosted)| hosted.from == peer)
            .map(|(work, _hosted)| *work)
            .collect();
        for work in orphaned {
            self.forget_hosted(work);
            self.effects.push_back(Effect::CancelWork(work));
        }
    }

    fn forget_hosted(&mut self, work: WorkId) -> Option<HostedCall> {
        let hosted = self.hosting.works.remove(&work)?;
        self.hosting.by_call.remove(&(hosted.from, hosted.call, hosted.attempt));
        self.hosting.deadlines.stop(work);
        self.hosting.paused.stop(work);
        self.home.residents.call_ended(hosted.order.agent);
        Some(hosted)
    }

    /// Work has begun; a part of a call's reply, or how far a task is.
    pub(crate) fn work_said(&mut self, now: Now, work: WorkId, word: Word) {
        match word {
            Word::Begun => match self.hosting.works.get_mut(&work) {
                Some(hosted) => hosted.begun = true,
                None => self.task_begun(now, work),
            },
            Word::Progress(progress) => self.home.works.set_progress(work, progress),
            Word::Part(part) => {
                let Some(hosted) = self.hosting.works.get_mut(&work) else { return };
                hosted.said_bytes += u64::try_from(part.len()).unwrap_or(u64::MAX);
                let (from, call, attempt) = (hosted.from, hosted.call, hosted.attempt);
                self.say(now, from, call, attempt, Said::Chunk(part));
            }
        }
    }

    pub(crate) fn call_ended(
        &mut self,
        now: Now,
        work: WorkId,
        result: Result<Payload, WorkFault>,
    ) {
        let pause = result.as_ref().err().and_then(|fault| fault.again_after);
        if pause.is_some_and(|pause| self.pause_call(now, work, pause)) {
            return;
        }
        let Some(hosted) = self.forget_hosted(work) else { return };
        let HostedCall { from, call, attempt, order, given, begun, said_bytes, .. } = hosted;
        if !begun && pause.is_some() {
            // This node has no room for it; another may.
            self.say(now, from, call, attempt, Said::Busy);
            return;
        }
        let agent = order.agent;
        self.home.residents.learn(agent, now.mono.since(given), result.is_ok());
        self.supervise(now, (agent, Occasion::Call(order.trace)), &result);
        match result {
            Ok(Payload::Inline(reply)) => {
                let bytes = u64::try_from(reply.len()).unwrap_or(u64::MAX);
                let mut rest = reply;
                while !rest.is_empty() {
                    let part = rest.split_to(rest.len().min(CALL_BYTES_MAX));
                    self.say(now, from, call, attempt, Said::Chunk(part));
                }
                self.say(now, from, call, attempt, Said::Done(said_bytes + bytes));
            }
            Ok(Payload::Blob { digest, .. }) => {
                let why = format!("its reply is blob {digest} and was not brought inline");
                self.say(now, from, call, attempt, Said::Failed(why));
            }
            Err(fault) => self.say(now, from, call, attempt, Said::Failed(fault.message)),
        }
    }

    /// Whether its agent, which cannot do it now, is asked again before its deadline.
    fn pause_call(&mut self, now: Now, work: WorkId, pause: Duration) -> bool {
        let again = now.mono + pause.max(AGAIN_MIN);
        let may = self.hosting.works.get(&work).is_some_and(|hosted| {
            // What was passed on already would be said twice.
            hosted.begun && hosted.said_bytes == 0 && again < hosted.deadline
        });
        if may {
            self.hosting.paused.set(work, again);
        }
        may
    }

    fn say(&mut self, now: Now, to: NodeId, call: CallId, attempt: u32, said: Said) {
        if to == self.config.node {
            self.deliver_call(now, to, (call, attempt), said.into());
        } else {
            self.send_routed(to, &Routed::Said { call, attempt, said });
        }
    }
}
