//! Routes about the cluster itself: its members, health, events, tokens, secret, backups and council.

pub(super) mod backup;
pub(super) mod compaction;
pub(super) mod council;
pub(super) mod doctor;
pub(super) mod events;
pub(super) mod membership;
pub(super) mod namespaces;
pub(super) mod node;
pub(super) mod rotation;
pub(super) mod tokens;
pub(super) mod whoami;
