//! Byzantine behaviours, for the test harness and for `quorate-faulty` processes.
//!
//! A Byzantine member runs a correct replica; this module tampers with its outgoing messages.

mod equivocator;
mod forger;
mod impersonator;
mod late;
mod misdigest;
mod oversize;
mod replayer;
mod selective;
mod spoiler;
mod stale;
mod withholder;

use std::collections::VecDeque;

use quorate_signing::council::{Council, Signer, ValidatorIndex};
use quorate_types::ByzantineBehaviour;
use quorate_types::rng::Rng;

use crate::message::Message;

const HISTORY_MAX: usize = 1_024;

/// Rewrites a member's outgoing messages according to a Byzantine behaviour.
#[derive(Debug)]
pub struct Byzantine {
    behaviour: ByzantineBehaviour,
    signer: Signer,
    rng: Rng,
    history: VecDeque<Message>,
}

struct Context<'a> {
    council: &'a Council,
    index: ValidatorIndex,
    signer: &'a Signer,
    rng: &'a mut Rng,
    /// Past messages, before tampering.
    history: &'a VecDeque<Message>,
}

impl Context<'_> {
    fn next_index(&self) -> ValidatorIndex {
        let next = usize::from(self.index.0) + 1;
        ValidatorIndex(u8::try_from(next % self.council.members.len().max(1)).unwrap_or(0))
    }
}

impl Byzantine {
    /// Creates a Byzantine member that signs with `signer` and makes random choices with `rng`.
    pub const fn new(behaviour: ByzantineBehaviour, signer: Signer, rng: Rng) -> Self {
        Self { behaviour, signer, rng, history: VecDeque::new() }
    }

    /// The member's behaviour.
    pub const fn behaviour(&self) -> ByzantineBehaviour {
        self.behaviour
    }

    /// Whether the member has sent any message.
    pub fn has_sent(&self) -> bool {
        !self.history.is_empty()
    }

    /// Returns the messages that member `index` sends to `to` instead of `message`.
    /// [`ByzantineBehaviour::Twin`] and [`ByzantineBehaviour::Amnesiac`] do not tamper: a twin runs
    /// twice, and an amnesiac loses its log.
    pub fn tamper(
        &mut self,
        council: &Council,
        index: ValidatorIndex,
        to: ValidatorIndex,
        message: Message,
    ) -> Vec<Message> {
        let Self { behaviour, signer, rng, history } = self;
        let ctx = &mut Context { council, index, signer, rng, history };
        let original = message.clone();
        let tampered = match behaviour {
            ByzantineBehaviour::Equivocator => equivocator::tamper(to, original, ctx),
            ByzantineBehaviour::Silent => Vec::new(),
            ByzantineBehaviour::Selective => selective::tamper(to, original),
            ByzantineBehaviour::Forger => forger::tamper(original),
            ByzantineBehaviour::Impersonator => impersonator::tamper(original, ctx),
            ByzantineBehaviour::Replayer => replayer::tamper(original, ctx),
            ByzantineBehaviour::Late => late::tamper(ctx),
            ByzantineBehaviour::Misdigest => misdigest::tamper(original),
            ByzantineBehaviour::Oversize => oversize::tamper(original, ctx),
            ByzantineBehaviour::Withholder => withholder::tamper(to, original, ctx),
            ByzantineBehaviour::Stale => stale::tamper(original, ctx),
            ByzantineBehaviour::Spoiler => spoiler::tamper(original, ctx),
            ByzantineBehaviour::Twin | ByzantineBehaviour::Amnesiac => vec![original],
        };
        history.push_back(message);
        if history.len() > HISTORY_MAX {
            history.pop_front();
        }
        tampered
    }
}
