//! The context that the parts of the system state machine borrow while a command is applied.

use crate::clock::ApplyAt;
use crate::outcome::Events;

pub(super) struct Ctx<'a> {
    pub(super) at: ApplyAt,
    /// The agreed feature level.
    pub(super) level: u32,
    pub(super) events: &'a mut Events,
}
