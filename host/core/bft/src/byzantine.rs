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

use quorate_proof::council::{Council, Seat, Signer};
use quorate_types::Character;
use quorate_types::rng::Rng;

use crate::message::Message;

/// The number of past messages that a Byzantine member remembers.
const SAID_MAX: usize = 1_024;

/// Rewrites a member's outgoing messages according to a Byzantine behaviour.
#[derive(Debug)]
pub struct Liar {
    character: Character,
    signer: Signer,
    rng: Rng,
    said: VecDeque<Message>,
}

/// The state available to a behaviour.
struct Tools<'a> {
    council: &'a Council,
    seat: Seat,
    signer: &'a Signer,
    rng: &'a mut Rng,
    /// Past messages, before tampering.
    said: &'a VecDeque<Message>,
}

impl Tools<'_> {
    fn next_seat(&self) -> Seat {
        let next = usize::from(self.seat.0) + 1;
        Seat(u8::try_from(next % self.council.members.len().max(1)).unwrap_or(0))
    }
}

impl Liar {
    /// Creates a Byzantine member that signs with `signer` and makes random choices with `rng`.
    pub const fn new(character: Character, signer: Signer, rng: Rng) -> Self {
        Self { character, signer, rng, said: VecDeque::new() }
    }

    /// The member's behaviour.
    pub const fn character(&self) -> Character {
        self.character
    }

    /// Whether the member has sent any message.
    pub fn has_spoken(&self) -> bool {
        !self.said.is_empty()
    }

    /// Returns the messages that member `seat` sends to `to` instead of `message`.
    /// [`Character::Twin`] and [`Character::Amnesiac`] do not tamper: a twin runs twice, and an
    /// amnesiac loses its log.
    pub fn says(
        &mut self,
        council: &Council,
        seat: Seat,
        to: Seat,
        message: Message,
    ) -> Vec<Message> {
        let Self { character, signer, rng, said } = self;
        let tools = &mut Tools { council, seat, signer, rng, said };
        let told = message.clone();
        let lies = match character {
            Character::Equivocator => equivocator::says(to, told, tools),
            Character::Silent => Vec::new(),
            Character::Selective => selective::says(to, told),
            Character::Forger => forger::says(told),
            Character::Impersonator => impersonator::says(told, tools),
            Character::Replayer => replayer::says(told, tools),
            Character::Late => late::says(tools),
            Character::Misdigest => misdigest::says(told),
            Character::Oversize => oversize::says(told, tools),
            Character::Withholder => withholder::says(to, told, tools),
            Character::Stale => stale::says(told, tools),
            Character::Spoiler => spoiler::says(told, tools),
            Character::Twin | Character::Amnesiac => vec![told],
        };
        said.push_back(message);
        if said.len() > SAID_MAX {
            said.pop_front();
        }
        lies
    }
}
