//! The interface to the node: the work that it hands to an agent, the services that it provides,
//! and the agent's grants and settings.

pub mod actions;
pub(super) mod env;
pub(super) mod grants;
pub(super) mod message;
pub(super) mod settings;
pub(super) mod work;
pub mod workflow;
