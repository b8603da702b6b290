//! The messages between the worker core and a layer in another language.
//!
//! The Python binding, the WebAssembly module for Node.js and the host's sandbox all expose a
//! [`Bridge`], so a language has one layer, wherever its core runs. The layer sends batches of
//! [`Command`]s, and gets batches of [`News`]. No command has a return value, and the layer chooses
//! the numbers of its operations and requests. So the core may run on another thread, where it keeps
//! the leases of handlers that block theirs.
//!
//! A workflow with one step looks like this:
//!
//! | The core sends | The layer sends |
//! |---|---|
//! | `start` | `seen`, `ask`, `wait`, `quiet` |
//! | `try` | `seen`, and later `end_try` |
//! | `outcomes` | `seen`, `return`, `end` |
//!
//! The core ignores a command for a job that has ended. Any other command that it cannot read or
//! refuses, such as a wait for an unknown operation, fails the job.

#![forbid(unsafe_code)]

mod batch;
mod bridge;
mod check;
mod command;
mod failure;
mod job;
mod news;
mod settings;
#[cfg(test)]
mod tests;
mod tries;
mod watchdog;

pub use self::batch::{Batch, Span};
pub use self::bridge::{BadBatch, Bridge};
pub use self::command::{Command, Entry, Outcome, Read, TryOutcome};
pub use self::failure::{Raised, RaisedKind};
pub use self::news::{Delivery, FailureKind, News, Start};
pub use self::settings::Settings;
pub use self::tries::{TryEvent, TryObserver};
