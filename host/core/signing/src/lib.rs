//! Signed data and its verification.
//!
//! * [`council`]: votes, certificates and equivocation evidence of a BFT council.
//! * [`members`]: the validator set and its reconfiguration.
//! * [`decision`]: decided batches with their proofs.
//! * [`attestation`]: task results signed by the node that produced them.
//! * [`frame_auth`]: authentication of frames between two validators.
//! * [`plugin_signature`]: a signed manifest embedded in a component.
//! * [`revocation`]: the API tokens that remain after a revocation.
//! * [`secret_cipher`]: encryption of agents' secrets.
//! * [`ticket`]: a browser's permission to use one session.
//!
//! All signatures are ed25519 (RFC 8032). Plugin signatures are verified strictly, which rejects
//! malleable signatures and small-order keys. The others follow ZIP-215; see [`council`].

#![forbid(unsafe_code)]

pub mod attestation;
pub mod council;
pub mod decision;
pub mod frame_auth;
pub mod members;
pub mod plugin_signature;
pub mod revocation;
pub mod secret_cipher;
pub mod ticket;
pub use plugin_signature::{SignatureError, publisher_of, sign_plugin, verify_plugin};
