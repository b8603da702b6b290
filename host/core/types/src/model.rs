//! Domain records: agents, tasks, keys, plugins, rollouts and the council. Depends only on `base`.

pub mod access;
pub mod agent;
pub mod agent_log;
pub mod attestation;
pub mod council;
pub mod event;
pub mod gossip;
pub mod health;
pub mod history;
pub mod idempotency;
pub mod join;
mod json;
pub mod kv;
pub mod member;
pub mod plugin;
pub mod progress;
pub mod query;
pub mod recovery;
pub mod replay;
pub mod revision;
pub mod rollout;
pub mod sharding;
pub mod swarm;
pub mod task;
pub mod view;
pub mod worker;
pub mod workflow;
