//! What agents say before their work has ended.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::door::Refusal;

/// How far a piece of work is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// How much of it is done, millionths.
    pub done_ppm: u32,
    /// A word about it.
    pub note: String,
}

/// One word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    /// The work has begun; until then it waited for its turn.
    Begun,
    /// A part of a call's reply.
    Part(Bytes),
    /// How far a task is.
    Progress(Progress),
}

/// Where an agent's words go. One that is refused was not taken.
pub type Listener = Arc<dyn Fn(Word) -> Result<(), Refusal> + Send + Sync>;
