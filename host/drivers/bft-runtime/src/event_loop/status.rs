//! The council's status as this member sees it: validators, equivocators and metrics.

use openraft_rt::AsyncRuntime;
use quorate_bft::{Decision, Reconfiguration};
use quorate_signing::council::{Evidence, VoteKey};
use quorate_types::council::{CouncilMember, CouncilReply, CouncilStatus, Equivocation};
use quorate_types::kv::Value;
use quorate_types::{Network, RequestError, cbor};

use super::{EQUIVOCATORS_MAX, EventLoop};
use crate::inbox::{CouncilResult, Responder};
use crate::metrics::CouncilMetrics;

impl<RT: AsyncRuntime, W: Network> EventLoop<RT, W> {
    pub(super) fn accuse(&mut self, key: VoteKey, evidence: &Evidence) {
        let stmt = evidence.one.statement;
        let node = self.sessions.node_of(key);
        tracing::error!(%key, node = node.map(|node| node.0), height = stmt.height, "Byzantine council member detected: it signed conflicting votes");
        if self.accused.len() < EQUIVOCATORS_MAX || self.accused.contains_key(&key) {
            let evidence = Value(cbor::encode(evidence).into());
            // Retain the newest evidence, since evidence is valid only in its own epoch.
            self.accused
                .insert(key, Equivocation { key: key.into(), node, height: stmt.height, evidence });
        }
    }

    pub(super) fn current_metrics(&self) -> CouncilMetrics {
        let members = self.replica.members();
        CouncilMetrics {
            height: self.replica.height() - 1,
            epoch: members.council().epoch,
            votes: members.index_of(self.signer.key()).is_some() && self.non_voting.is_none(),
            equivocators: self.accused.len() as u64,
            signatures: self.replica.signatures_checked(),
            ..self.counts
        }
    }

    pub(super) fn status(&self) -> CouncilStatus {
        let members = self.replica.members();
        let own = self.signer.key();
        let member = |key: &VoteKey| CouncilMember {
            key: (*key).into(),
            node: if *key == own { Some(self.node) } else { self.sessions.node_of(*key) },
        };
        let council = members.council();
        CouncilStatus {
            council: council.id,
            epoch: council.epoch,
            height: self.replica.height() - 1,
            members: council.members.iter().map(member).collect(),
            seat: members.index_of(own).map(|index| index.0),
            barred: self.non_voting.clone(),
            liars: self.accused.iter().map(|(key, entry)| self.with_node(*key, entry)).collect(),
        }
    }

    /// Fills in the node id, which is unknown when evidence is replayed after a restart.
    fn with_node(&self, key: VoteKey, entry: &Equivocation) -> Equivocation {
        Equivocation { node: entry.node.or_else(|| self.sessions.node_of(key)), ..entry.clone() }
    }

    /// Builds the replies for all pending reconfigurations after one has been decided.
    pub(super) fn reconfigured(&mut self, decision: &Decision) -> Vec<(Responder, CouncilResult)> {
        let (decided, status) = (decision.reconfiguration(), Box::new(self.status()));
        let answer = |change: Reconfiguration| {
            if decided == Some(change) {
                return Ok(CouncilReply::Status(status.clone()));
            }
            let why = "another reconfiguration was decided first; sign this change again";
            Err(RequestError::Conflict(why.to_owned()))
        };
        let all = std::mem::take(&mut self.reconfiguring).into_iter();
        all.map(|(change, reply_to)| (reply_to, answer(change))).collect()
    }
}
