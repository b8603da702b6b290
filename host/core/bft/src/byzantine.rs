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

use quorate_signing::council::{Council, Seat, Signer};
use quorate_types::Character;
use quorate_types::rng::Rng;

use crate::message::Message;

/// The number of past messages that a Byzantine member remembers.
const HISTORY_MAX: usize = 1_024;

/// Rewrites a member's outgoing messages according to a Byzantine behaviour.
#[derive(Debug)]
// RENAME: Byzantine
pub struct Liar {
    behaviour: Character,
    signer: Signer,
    rng: Rng,
    history: VecDeque<Message>,
}

/// The state available to a behaviour.
struct Context<'a> {
    council: &'a Council,
    index: Seat,
    signer: &'a Signer,
    rng: &'a mut Rng,
    /// Past messages, before tampering.
    history: &'a VecDeque<Message>,
}

impl Context<'_> {
    fn next_index(&self) -> Seat {
        let next = usize::from(self.index.0) + 1;
        Seat(u8::try_from(next % self.council.members.len().max(1)).unwrap_or(0))
    }
}

impl Liar {
    /// Creates a Byzantine member that signs with `signer` and makes random choices with `rng`.
    pub const fn new(behaviour: Character, signer: Signer, rng: Rng) -> Self {
        Self { behaviour, signer, rng, history: VecDeque::new() }
    }

    /// The member's behaviour.
    // RENAME: behaviour
    pub const fn character(&self) -> Character {
        self.behaviour
    }

    /// Whether the member has sent any message.
    // RENAME: has_sent
    pub fn has_spoken(&self) -> bool {
        !self.history.is_empty()
    }

    /// Returns the messages that member `index` sends to `to` instead of `message`.
    /// [`Character::Twin`] and [`Character::Amnesiac`] do not tamper: a twin runs twice, and an
    /// amnesiac loses its log.
    // RENAME: tamper
    pub fn says(
        &mut self,
        council: &Council,
        index: Seat,
        to: Seat,
        message: Message,
    ) -> Vec<Message> {
        let Self { behaviour, signer, rng, history } = self;
        let ctx = &mut Context { council, index, signer, rng, history };
        let original = message.clone();
        let tampered = match behaviour {
            Character::Equivocator => equivocator::tamper(to, original, ctx),
            Character::Silent => Vec::new(),
            Character::Selective => selective::tamper(to, original),
            Character::Forger => forger::tamper(original),
            Character::Impersonator => impersonator::tamper(original, ctx),
            Character::Replayer => replayer::tamper(original, ctx),
            Character::Late => late::tamper(ctx),
            Character::Misdigest => misdigest::tamper(original),
            Character::Oversize => oversize::tamper(original, ctx),
            Character::Withholder => withholder::tamper(to, original, ctx),
            Character::Stale => stale::tamper(original, ctx),
            Character::Spoiler => spoiler::tamper(original, ctx),
            Character::Twin | Character::Amnesiac => vec![original],
        };
        history.push_back(message);
        if history.len() > HISTORY_MAX {
            history.pop_front();
        }
        tampered
    }
}
