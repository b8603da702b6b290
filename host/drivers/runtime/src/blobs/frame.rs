//! The frames of the blob protocol. Each is the CBOR pair of [`FRAME_VERSION`] and a [`Frame`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_types::{Digest, Index, NodeId};
use serde::{Deserialize, Serialize};

/// The version at the start of every blob frame.
pub(crate) const FRAME_VERSION: u16 = 1;

/// An offset past the end of every blob. The response carries the size and no data.
pub(super) const SIZE_ONLY: u64 = u64::MAX;
/// An offset that is answered with `Hello`. A starting node of release 0.1.0 probes its peers so.
pub(super) const PROBE: u64 = u64::MAX - 1;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Frame {
    /// Requests one chunk.
    Get { id: u64, digest: Digest, offset: u64 },
    /// A chunk, with the blob's total size.
    Part { id: u64, total: u64, bytes: Bytes },
    /// The sender does not have the blob.
    Absent { id: u64 },
    /// Asks the receiver to store a blob. It is pulled from the sender unless it is inline.
    Offer {
        id: u64,
        digest: Digest,
        total: u64,
        inline: Option<Bytes>,
        /// The id of the upload. A blob that is stored again before a reference has none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        upload: Option<u64>,
    },
    /// The offered blob is durable.
    Stored {
        id: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        precedents: Option<Precedents>,
    },
    /// The request was not served. For a `Get`, the sender lacks a blob that a record refers to.
    Refused {
        id: u64,
        #[serde(rename = "why")]
        reason: String,
    },
    /// The response to a probe.
    Hello { id: u64 },
    /// Asks for the voter sets of which an upload needs a majority.
    GetVoters { id: u64 },
    /// The voter sets that the leader had at some time after the request.
    Voters { id: u64, sets: Vec<BTreeSet<NodeId>> },
    /// Lists the receiver's blobs, beginning with this folder.
    List { id: u64, folder: u8 },
    /// The blobs of some folders, and the next folder if there is one.
    Listed { id: u64, digests: Vec<Digest>, next: Option<u8> },
    /// Requests many blobs.
    Fetch { id: u64, digests: Vec<Digest> },
    /// The blobs that the sender has among the first `answered` of the request. A blob without
    /// content is large, and must be pulled.
    Fetched { id: u64, answered: usize, found: Vec<(Digest, Option<Bytes>)> },
    /// Asks the receiver to copy every blob of its peers. Without a `run`, the copy must begin after
    /// this request.
    Sync { id: u64, run: Option<u64> },
    /// The run that answers a `Sync` has not ended, and the sender has `left` blobs to copy.
    Syncing { id: u64, run: u64, left: u64 },
    /// The run has ended.
    Synced { id: u64, report: SyncReport },
    /// Lists the receiver's marked uploads.
    ListMarked { id: u64, after: Option<Digest> },
    /// The ids of some blobs' marked uploads, or none at the end.
    Marked { id: u64, uploads: BTreeMap<Digest, Vec<u64>> },
    /// The precedents that a majority has reported for an upload. There is no response.
    Settle { digest: Digest, upload: u64, precedents: Precedents },
    /// Asks what the receiver knows of these marked uploads. It needs feature level 28.
    CompareMarks { id: u64, uploads: BTreeMap<Digest, Vec<u64>> },
    /// The response to that.
    Compared { id: u64, comparison: Comparison },
    /// Asks the receiver to take a step of a compaction, unless it has begun to.
    Compact { id: u64, run: u64, step: Step },
    /// The status of that step.
    Compacting { id: u64, status: StepStatus },
}

/// The entries and uploads that a server had when it stored an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Precedents {
    /// The last log index of each group.
    pub(super) positions: Vec<Index>,
    /// The marked uploads of the same blob.
    pub(super) uploads: BTreeSet<u64>,
}

impl Precedents {
    pub(super) fn merge(&mut self, other: Self) {
        self.positions.resize(self.positions.len().max(other.positions.len()), Index(0));
        for (own, other) in self.positions.iter_mut().zip(other.positions) {
            *own = other.max(*own);
        }
        self.uploads.extend(other.uploads);
    }
}

/// One server's knowledge of the uploads that another has marked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Comparison {
    /// The entry of each group up to which the server has counted references.
    pub(super) counted: Vec<Index>,
    /// The uploads that have had their references.
    pub(super) used: BTreeSet<u64>,
    /// The uploads that are settled, and positions after which any reference may count for them.
    pub(super) settled: Precedents,
}

/// A node's steps in a compaction. All nodes finish one before any begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Catch up, and select the unreferenced blobs.
    Select,
    /// Wait for the work that may rely on them.
    Drain,
    /// Delete them, replace the snapshots and erase the log.
    Erase,
    /// Forget the compaction.
    End,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StepStatus {
    Running,
    Done,
    Erased { blobs_deleted: u64, uploads_kept: u64 },
    Failed(String),
}

/// The result of a server's attempt to copy every blob of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncReport {
    /// The servers whose blobs are all durable on this one, including itself.
    pub(super) sources: BTreeSet<NodeId>,
    /// The referenced blobs that only a server that did not answer can have.
    pub(super) unavailable: u64,
    /// The reason why the server cannot store blobs, if it cannot.
    pub(super) error: Option<String>,
}
