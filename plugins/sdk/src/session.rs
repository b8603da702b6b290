//! A session's state, a task's events, and messages to sessions. They need the grant `journal`.
//!
//! Changes to the state commit with the turn's result. A replay repeats no event and no message.
//!
//! ```no_run
//! use quorate_sdk::Fault;
//! use quorate_sdk::session::{self, SendOptions};
//!
//! fn remember(message: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
//!     let previous = session::get("last")?;
//!     session::set("last", message)?;
//!     session::emit(br#""saved""#)?;
//!
//!     let later = SendOptions { delay_ms: Some(60_000), ..SendOptions::default() };
//!     session::send("remind", "reminders", "customer-42", message, Some(&later))?;
//!     Ok(previous)
//! }
//! ```

pub use crate::bindings::session::quorate::session::session::{
    SendOptions, delete, drop_events, emit, get, keys, name, send, set,
};
