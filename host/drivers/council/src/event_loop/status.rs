//! The council's status as this member sees it: validators, equivocators and metrics.

use openraft_rt::AsyncRuntime;
use quorate_bft::{Amendment, Decision};
use quorate_proof::council::{Evidence, VoteKey};
use quorate_types::council::{CouncilReply, Liar, MemberSeat, Standing};
use quorate_types::kv::Value;
use quorate_types::{Refusal, Wire, cbor};

use super::{LIARS_MAX, Turning};
use crate::counts::Counts;
use crate::door::{Answer, Told};

impl<RT: AsyncRuntime, W: Wire> Turning<RT, W> {
    pub(super) fn accuse(&mut self, key: VoteKey, evidence: &Evidence) {
        let said = evidence.one.statement;
        let node = self.lines.node_of(key);
        tracing::error!(%key, node = node.map(|node| node.0), height = said.height, "Byzantine council member detected: it signed conflicting votes");
        if self.liars.len() < LIARS_MAX || self.liars.contains_key(&key) {
            let evidence = Value(cbor::encode(evidence).into());
            // Retain the newest evidence, since evidence is valid only in its own epoch.
            self.liars.insert(key, Liar { key: key.into(), node, height: said.height, evidence });
        }
    }

    pub(super) fn counted(&self) -> Counts {
        let members = self.replica.members();
        Counts {
            height: self.replica.height() - 1,
            epoch: members.council().epoch,
            votes: members.seat_of(self.signer.key()).is_some() && self.barred.is_none(),
            liars: self.liars.len() as u64,
            signatures: self.replica.signatures_checked(),
            ..self.counts
        }
    }

    pub(super) fn standing(&self) -> Standing {
        let members = self.replica.members();
        let own = self.signer.key();
        let seat = |key: &VoteKey| MemberSeat {
            key: (*key).into(),
            node: if *key == own { Some(self.node) } else { self.lines.node_of(*key) },
        };
        let council = members.council();
        Standing {
            council: council.id,
            epoch: council.epoch,
            height: self.replica.height() - 1,
            members: council.members.iter().map(seat).collect(),
            seat: members.seat_of(own).map(|seat| seat.0),
            barred: self.barred.clone(),
            liars: self.liars.iter().map(|(key, liar)| self.at_its_node(*key, liar)).collect(),
        }
    }

    /// Fills in the node id, which is unknown when evidence is replayed after a restart.
    fn at_its_node(&self, key: VoteKey, liar: &Liar) -> Liar {
        Liar { node: liar.node.or_else(|| self.lines.node_of(key)), ..liar.clone() }
    }

    /// Builds the replies for all pending reconfigurations after one has been decided.
    pub(super) fn amended(&mut self, decision: &Decision) -> Vec<(Told, Answer)> {
        let (decided, standing) = (decision.amendment(), Box::new(self.standing()));
        let answer = |amendment: Amendment| {
            if decided == Some(amendment) {
                return Ok(CouncilReply::Standing(standing.clone()));
            }
            let why =
                "another reconfiguration was decided first; sign this change again".to_owned();
            Err(Refusal::Conflict(why))
        };
        let all = std::mem::take(&mut self.amending).into_iter();
        all.map(|(amendment, told)| (told, answer(amendment))).collect()
    }
}
