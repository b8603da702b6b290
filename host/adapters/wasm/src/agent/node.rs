//! What a node sees of an agent: the work that it hands over, the services that it provides, and
//! the agent's grants and settings.

pub mod actions;
pub(super) mod env;
pub(super) mod grants;
pub(super) mod message;
pub(super) mod settings;
pub(super) mod work;
pub mod workflow;
