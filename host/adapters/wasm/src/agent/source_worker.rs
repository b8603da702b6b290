//! Workers from source: a Python or JavaScript program, its packages and its interpreter.

pub(super) mod core_calls;
pub(super) mod gateway;
pub(super) mod interpret;
pub(super) mod layers;
pub(super) mod process;
