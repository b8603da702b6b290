//! Records key-value histories and checks them for linearizability.

#![allow(dead_code, reason = "each test uses its own part")]

pub(crate) mod caller;
pub(crate) mod checker;
pub(crate) mod meter;
pub(crate) mod recorder;
