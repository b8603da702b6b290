//! The errors that stop a node from starting.

use std::path::PathBuf;

use quorate_runtime::AdmissionError;

use crate::disaster_recovery::Unfinished;

/// A failure to start a node.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A key, token or genesis file is unusable.
    #[error("cannot use `{}`: {reason}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The settings contradict each other or the directory.
    #[error("{0}")]
    Setup(String),
    /// The cluster's CA cannot issue the node's certificate.
    #[error("cannot issue the API's certificate")]
    Certificate(#[source] rcgen::Error),
    /// The data directory cannot be used.
    #[error("cannot use the data directory `{}`", dir.display())]
    DataDir {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A restore or recovery was interrupted.
    #[error(transparent)]
    Unfinished(#[from] Unfinished),
    /// The node may not vote from its data directory.
    #[error("cannot vote from the data directory `{}`", dir.display())]
    Admission {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: AdmissionError,
    },
    /// The transport did not start.
    #[error("cannot start the peer transport")]
    Transport(#[source] quorate_transport::StartError),
    /// The log did not start.
    #[error("cannot open the log")]
    Raft(#[source] quorate_raft::StartError),
    /// The node's thread failed to start, or panicked.
    #[error("cannot run the node's thread")]
    Thread(#[source] std::io::Error),
    /// The component engines did not start.
    #[error("cannot start the component engines: {0}")]
    Engine(String),
    /// An agent cannot be hosted.
    #[error("agent `{agent}` cannot be hosted: {reason}")]
    Agent {
        /// The agent's name.
        agent: String,
        /// The cause.
        reason: String,
    },
}
