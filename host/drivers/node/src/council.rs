//! Starts this node's BFT council replica, which shares the node's log and transport.

use std::path::Path;
use std::sync::Arc;

use openraft_rt_tokio::TokioRuntime;
use quorate_bft::{Genesis, Members};
use quorate_bft_runtime::{CouncilHandle, CouncilParts, CouncilQueue};
use quorate_storage::Log;
use quorate_transport::Transport;
use quorate_types::{Faults, NodeId};

use crate::config::CouncilSection;
use crate::disk::FileDisk;
use crate::error::StartError;
use crate::runtime_thread::RuntimeThread;
use crate::secrets::{entropy, read_key};

/// The name of the genesis file, which is identical on all members.
pub const GENESIS: &str = "genesis.toml";
/// The name of the member's private key file.
pub const KEY: &str = "key";

/// Reads a genesis file and returns it with the initial members.
///
/// # Errors
/// The file is unreadable or does not describe a valid council.
pub fn read_genesis(file: &Path) -> Result<(Genesis, Members), String> {
    let genesis: Genesis = crate::toml_file::read(file).map_err(|error| error.to_string())?;
    let members = genesis.initial_members().map_err(|error| error.to_string())?;
    Ok((genesis, members))
}

pub(crate) struct CouncilReplica {
    pub(crate) replica: CouncilHandle<TokioRuntime, FileDisk>,
    /// A separate thread, so that signature checks do not delay Raft, gossip or the transport.
    pub(crate) thread: RuntimeThread,
}

pub(crate) async fn open(
    section: &CouncilSection,
    node: NodeId,
    faults: &Faults,
    (log, disk): (Log<TokioRuntime, FileDisk>, FileDisk),
    (network, queue): (Transport, CouncilQueue),
) -> Result<CouncilReplica, StartError> {
    let file = section.dir.join(GENESIS);
    let (_genesis, members) =
        read_genesis(&file).map_err(|reason| StartError::File { file: file.clone(), reason })?;
    let seed = read_key(&section.dir.join(KEY))?;
    let bad = |source: Box<dyn std::error::Error + Send + Sync>| StartError::DataDir {
        dir: section.dir.clone(),
        source,
    };
    let key_disk = FileDisk::open(&section.dir).map_err(|error| bad(error.into()))?;
    let random = Arc::new(entropy::<16>);
    let byzantine = faults.injected().byzantine;
    let parts = CouncilParts {
        node,
        members,
        seed,
        log,
        disk,
        key_disk,
        network,
        queue,
        random,
        byzantine,
    };
    // The replica's polls are long and its messages wait for the disk thread, so check every poll.
    let thread = RuntimeThread::start("quorate-council", 1).map_err(StartError::Thread)?;
    let opened = thread.run(quorate_bft_runtime::open(parts)).await.map_err(StartError::Thread)?;
    Ok(CouncilReplica { replica: opened.map_err(|error| bad(error.into()))?, thread })
}
