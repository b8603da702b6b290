//! The production node: connects the runtime crate to tokio, files, libp2p and wasmtime.
//!
//! * [`node`]: start and stop. [`config`]: the config file. `secrets`: keys and tokens.
//! * `directory`: the files of `quorate node start`. `credentials`, `certificates`: the API's.
//! * `rotation`: replaces those credentials when the cluster secret changes.
//! * [`toml_file`]: the reader of every TOML file. `location`: paths in any spelling.
//! * `disk`, `network`, `runtime_thread`: the I/O and the thread that the runtime uses.
//! * `plugins`: WebAssembly agents and policies.
//! * [`council`]: the node's BFT replica.
//! * `huge_pages`: keeps a small heap on small pages.
//! * `metrics`: the subsystems' part of `/metrics`. `trace_export`: the OTLP exporter.
//! * [`storage`]: offline inspection of data directories and backups.
//! * [`disaster_recovery`]: restore from a backup, and recovery from a lost quorum.
//!
//! Public futures are boxed, because an `async fn` is compiled again in every crate that awaits it,
//! and these pull in a whole node.

#![forbid(unsafe_code)]

mod certificates;
pub mod config;
pub mod council;
mod credentials;
mod directory;
pub mod disaster_recovery;
mod disk;
mod error;
mod huge_pages;
mod location;
mod machine;
mod metrics;
mod network;
pub mod node;
mod plugins;
mod rotation;
mod runtime_thread;
mod secrets;
mod state_file;
pub mod storage;
pub mod toml_file;
mod trace_export;

pub use certificates::{Certificates, PemPair};
pub use config::{ConfigError, NodeConfig, environment_overrides};
pub use credentials::{CredentialSource, Credentials};
pub use directory::{NodeDirectory, SetupError};
pub use disk::{FileDisk, FileDiskError, sync_name};
pub use error::StartError;
pub use huge_pages::defer_huge_pages;
pub use network::{
    CheckInError, JoinCredential, JoinError, StartupState, WaitingNode, Welcome, WelcomeMember,
    check_in, check_in_by_token, join, resolve, until_removed, watch_membership,
};
pub use node::{Node, builtin_balancers, builtin_policies};
pub use plugins::local_run::LocalMachine;
pub use plugins::preflight;
pub use plugins::trust::{builtin_plugins, program_name};
pub use quorate_http_egress::{Allowlist, HttpEgress, Proxy, TcpConnections, TcpRule};
pub use quorate_runtime::AdmissionError;
pub use quorate_storage::BackupError;
pub use quorate_wasm::{
    Class, CompileCache, CompilerCommand, ComponentInfo, Evaluator, Grant, Grants, PolicyHost,
    PolicyLimits, WitWorld, Work, WorkKind,
    builtin::{self, World, testing},
    componentize, conformance, declare_load_only, default_on_error,
    files::{archive, packages},
    run_compile_subprocess, source,
};
pub use rotation::{ApplyCredentials, RetiredSecrets};
pub use secrets::{new_key, peer_id_of, read_token};
