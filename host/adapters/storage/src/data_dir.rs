//! The identity of a data directory. The file `identity` binds the cluster, node, peer and
//! directory IDs, and holds the format version of the whole directory. A directory of another node,
//! cluster or format is rejected with an error that names the mismatch, and is never written to: a
//! node that used another node's log would break the Raft guarantees of both.
//!
//! The file is text, with one `name value` per line in this order: `format`, `cluster`, `node`,
//! `peer`, `directory` (32 hexadecimal digits), `era` (the cluster generation; omitted for the
//! first, and `-` until a joining node has learned it) and `checksum`, the CRC-32 of all lines
//! above it. Operators may read the file but must not edit it.

use std::fmt;

use quorate_types::{Disk, DiskFile, Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::atomic_file::{open_if_exists, verify_checksum, with_checksum, write_atomic};
use crate::disk_error::{DiskError, failed};

/// The data directory format version that this binary reads and writes.
pub const FORMAT: u32 = 2;

const FILE: &str = "identity";
const TEMPORARY: &str = "identity.tmp";
/// Ample for the file's few short lines: cluster and peer IDs are tens of bytes each.
const FILE_BYTES_MAX: usize = 4096;
/// Instructions for replacing a node whose directory cannot be repaired and must not be voted from.
/// All such errors share this text.
pub const REJOIN_HINT: &str = "move the data directory aside and rejoin as a new node with an empty \
    one: configure an unused ID, `join = true` under [node], and a key and port that no member \
    uses, then start the node. On any other node, run \
    `quorate cluster member replace OLD NEW@ADDRESS --peer PEER` (`quorate node key FILE` prints \
    PEER)";

/// Returns the rejoin instructions with the old node's ID filled in.
pub fn rejoin_hint(old: &NodeId) -> String {
    REJOIN_HINT.replace("OLD", &old.0.to_string())
}

/// 16 random bytes, chosen at creation, that distinguish a data directory from any replacement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DirectoryId(pub [u8; 16]);

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DirectoryId({self})")
    }
}

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's id; one line of text.
    pub cluster: String,
    /// The node's ID in the cluster.
    pub node: NodeId,
    /// The node's peer id, as the transport writes it; one line of text.
    pub peer: String,
    /// The directory's own ID.
    pub directory: DirectoryId,
    /// The cluster generation, or `None` until a joining node has learned it.
    #[serde(rename = "era")]
    pub generation: Option<Generation>,
}

/// The reason why this node cannot use a directory. Nothing was written to it.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An ID is not a single non-empty line.
    #[error("{what} `{id}` is invalid: it must not be empty or contain a line break")]
    BadId {
        /// The kind of ID.
        what: &'static str,
        /// The id.
        id: String,
    },
    /// The identity file is corrupt.
    #[error("`identity` is corrupt: {reason}. Restore it from a copy. Otherwise, {REJOIN_HINT}")]
    Corrupt {
        /// The check that failed.
        reason: &'static str,
    },
    /// The directory has data but no identity file.
    #[error(
        "`identity` is missing but `{found}` exists, so the owner of this data is unknown. \
         Restore `identity` from a copy. Otherwise, {REJOIN_HINT}"
    )]
    Orphan {
        /// A data file that exists.
        found: String,
    },
    /// The format version is not supported.
    #[error(
        "unsupported data directory format {found} (expected {known}): start the release that \
         wrote it, or use that release to leave the cluster first"
    )]
    Format {
        /// The directory's version.
        found: u32,
        /// The supported version.
        known: u32,
    },
    /// The directory belongs to another owner.
    #[error(
        "the data directory belongs to {what} `{found}`, but this is {what} `{wanted}`: set \
         `data_dir` to this node's own directory, or to an empty one for a new node"
    )]
    Foreign {
        /// The field that differs: cluster, node, peer or generation.
        what: &'static str,
        /// The directory's value.
        found: String,
        /// This node's value.
        wanted: String,
    },
}

/// A directory that belongs to this node.
#[derive(Clone, Debug)]
pub struct DataDir {
    identity: Identity,
    created: bool,
}

impl DataDir {
    /// Opens this node's directory, or initialises an empty one. `wanted.directory` is used only
    /// for a new directory; an existing one keeps its ID.
    pub async fn open_or_create<D: Disk>(disk: &D, wanted: Identity) -> Result<Self, DataDirError> {
        for (what, id) in [("the cluster id", &wanted.cluster), ("the peer id", &wanted.peer)] {
            if id.trim().is_empty() || id.contains(['\n', '\r']) {
                return Err(DataDirError::BadId { what, id: id.clone() });
            }
        }
        if let Some(found) = Self::read(disk).await? {
            same(&found, &wanted)?;
            return Ok(Self { identity: found, created: false });
        }
        for dir in ["log", "snapshots"] {
            let names = disk.list(dir).await.map_err(failed("list", dir))?;
            if let Some(name) = names.first() {
                return Err(DataDirError::Orphan { found: format!("{dir}/{name}") });
            }
        }
        let text = write(&wanted);
        write_atomic(disk, TEMPORARY, ("", FILE), [text.into()]).await?;
        Ok(Self { identity: wanted, created: true })
    }

    /// Reads the identity without changing anything. Returns `None` if the file is absent.
    pub async fn read<D: Disk>(disk: &D) -> Result<Option<Identity>, DataDirError> {
        let Some(file) = open_if_exists(disk, FILE).await? else { return Ok(None) };
        let bytes = file.read_at(0, FILE_BYTES_MAX).await.map_err(failed("read", FILE))?;
        parse(&bytes).map(Some)
    }

    /// Durably records the generation of the cluster that this node joins. It can be set only once.
    pub async fn set_generation<D: Disk>(disk: &D, wanted: Generation) -> Result<(), DataDirError> {
        let Some(found) = Self::read(disk).await? else {
            return Err(DataDirError::Corrupt { reason: "the file is missing" });
        };
        match found.generation {
            Some(known) if known == wanted => Ok(()),
            Some(known) => {
                let (found, wanted) = (known.to_string(), wanted.to_string());
                Err(DataDirError::Foreign { what: "generation", found, wanted })
            }
            None => {
                let text = write(&Identity { generation: Some(wanted), ..found });
                Ok(write_atomic(disk, TEMPORARY, ("", FILE), [text.into()]).await?)
            }
        }
    }

    /// The identity as stored.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether this call created the directory. If so, a node that has voted before has lost its
    /// state and must not vote under its old ID.
    pub fn created(&self) -> bool {
        self.created
    }
}

fn same(found: &Identity, wanted: &Identity) -> Result<(), DataDirError> {
    let sides = [
        ("cluster", found.cluster.clone(), wanted.cluster.clone()),
        ("node", found.node.to_string(), wanted.node.to_string()),
        ("peer", found.peer.clone(), wanted.peer.clone()),
    ];
    match sides.into_iter().find(|(_, found, wanted)| found != wanted) {
        Some((what, found, wanted)) => Err(DataDirError::Foreign { what, found, wanted }),
        None => Ok(()),
    }
}

fn write(identity: &Identity) -> String {
    let Identity { cluster, node, peer, directory, generation } = identity;
    let line = match generation {
        Some(Generation::FIRST) => String::new(),
        Some(generation) => format!("era {generation}\n"),
        None => "era -\n".to_owned(),
    };
    let lines = format!(
        "format {FORMAT}\ncluster {cluster}\nnode {node}\npeer {peer}\ndirectory {directory}\n{line}"
    );
    with_checksum(lines)
}

fn parse(bytes: &[u8]) -> Result<Identity, DataDirError> {
    let bad = |reason| DataDirError::Corrupt { reason };
    let text = std::str::from_utf8(bytes).map_err(|_source| bad("invalid UTF-8"))?;
    // Check the format version first, because another format may have other lines.
    let format = text.lines().next().and_then(|line| line.strip_prefix("format "));
    let format: u32 =
        format.and_then(|digits| digits.parse().ok()).ok_or_else(|| bad("no format version"))?;
    if format != FORMAT {
        return Err(DataDirError::Format { found: format, known: FORMAT });
    }
    let lines = verify_checksum(bytes).map_err(bad)?;
    let value = |name: &str| {
        let line = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map(str::to_owned).ok_or_else(|| bad("a line is missing"))
    };
    let node = value("node")?.parse().map_err(|_source| bad("invalid node ID"))?;
    let directory = directory_id(&value("directory")?);
    let directory = directory.ok_or_else(|| bad("the directory ID is not 32 hex digits"))?;
    let generation = match lines.lines().find_map(|line| line.strip_prefix("era ")) {
        None => Some(Generation::FIRST),
        Some("-") => None,
        Some(text) => Some(text.parse().map_err(|_source| bad("invalid generation"))?),
    };
    Ok(Identity { cluster: value("cluster")?, node, peer: value("peer")?, directory, generation })
}

pub(crate) fn directory_id(text: &str) -> Option<DirectoryId> {
    hex::FromHex::from_hex(text).ok().map(DirectoryId)
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;

    fn identity() -> Identity {
        Identity {
            cluster: "harbour".to_owned(),
            node: NodeId(3),
            peer: "12D3KooWabc".to_owned(),
            directory: DirectoryId([0xab; 16]),
            generation: Some(Generation::FIRST),
        }
    }

    fn open(disk: &MemoryDisk, wanted: Identity) -> Result<DataDir, DataDirError> {
        SimRuntime::with_seed(1).block_on(DataDir::open_or_create(disk, wanted))
    }

    fn open_error(disk: &MemoryDisk, change: impl FnOnce(&mut Identity)) -> String {
        let mut wanted = identity();
        change(&mut wanted);
        open(disk, wanted).expect_err("rejected").to_string()
    }

    #[test]
    fn identity_survives_crash() {
        let disk = MemoryDisk::new();
        assert!(open(&disk, identity()).expect("an empty directory").created());
        let disk = disk.crash();
        let new_id = Identity { directory: DirectoryId([1; 16]), ..identity() };
        let found = open(&disk, new_id).expect("same identity");
        assert_eq!((found.created(), found.identity()), (false, &identity()));
    }

    #[test]
    fn generation_is_set_once_and_persisted() {
        let disk = MemoryDisk::new();
        let generation = Generation::FIRST.next(7);
        let block = |learn| SimRuntime::with_seed(1).block_on(learn);
        open(&disk, Identity { generation: None, ..identity() }).expect("an empty directory");
        let read = |disk: &MemoryDisk| {
            let found = SimRuntime::with_seed(1).block_on(DataDir::read(disk)).expect("valid");
            found.expect("exists").generation
        };
        assert_eq!(read(&disk), None);
        block(DataDir::set_generation(&disk, generation)).expect("stored");
        let disk = disk.crash();
        assert_eq!(read(&disk), Some(generation));
        block(DataDir::set_generation(&disk, generation)).expect("idempotent");
        let other =
            SimRuntime::with_seed(1).block_on(DataDir::set_generation(&disk, generation.next(1)));
        assert!(
            matches!(other, Err(DataDirError::Foreign { what: "generation", .. })),
            "{other:?}"
        );
        let before = MemoryDisk::new();
        open(&before, identity()).expect("an empty directory");
        let text = String::from_utf8(before.bytes(FILE).expect("written")).expect("text");
        assert!(!text.contains("era"), "the first generation is stored without an `era` line");
    }

    #[test]
    fn identity_mismatch_reports_both_values() {
        let disk = MemoryDisk::new();
        open(&disk, identity()).expect("an empty directory");
        let before = disk.bytes(FILE);
        let cluster = open_error(&disk, |wanted| wanted.cluster = "lagoon".to_owned());
        assert!(cluster.contains("cluster `harbour`") && cluster.contains("cluster `lagoon`"));
        let node = open_error(&disk, |wanted| wanted.node = NodeId(4));
        assert!(node.contains("node `n3`") && node.contains("node `n4`"));
        let peer = open_error(&disk, |wanted| wanted.peer = "12D3KooWxyz".to_owned());
        assert!(peer.contains("12D3KooWabc") && peer.contains("12D3KooWxyz"));
        assert_eq!(disk.bytes(FILE), before, "a rejected directory is unchanged");
    }

    #[test]
    fn format_is_checked_first() {
        let disk = MemoryDisk::new();
        open(&disk, identity()).expect("an empty directory");
        disk.tamper(FILE, |bytes| *bytes = b"format 9\nsomething new\n".to_vec());
        let rejected = open(&disk, identity());
        assert!(matches!(rejected, Err(DataDirError::Format { found: 9, known: FORMAT })));
    }

    #[test]
    fn every_bit_flip_is_rejected() {
        let disk = MemoryDisk::new();
        open(&disk, identity()).expect("an empty directory");
        let bytes = disk.bytes(FILE).expect("written");
        for bit in 0..bytes.len() * 8 {
            disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert!(open(&disk, identity()).is_err(), "bit {bit}");
            disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        }
        assert!(open(&disk, identity()).is_ok());
    }

    #[test]
    fn data_without_identity_is_rejected() {
        let disk = MemoryDisk::new();
        let write = write_atomic(&disk, "log/new.tmp", ("log", "1.wal"), []);
        SimRuntime::with_seed(1).block_on(write).expect("written");
        let rejected = open(&disk, identity()).expect_err("no identity").to_string();
        assert!(rejected.contains("log/1.wal"), "{rejected}");
    }

    #[test]
    fn empty_or_multiline_ids_are_rejected() {
        let disk = MemoryDisk::new();
        assert!(
            open_error(&disk, |wanted| wanted.cluster = "a\nnode n9".to_owned()).contains("line")
        );
        assert!(open_error(&disk, |wanted| wanted.peer = String::new()).contains("empty"));
    }
}
