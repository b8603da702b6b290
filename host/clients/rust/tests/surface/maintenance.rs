//! The items for credential files, backups, compaction, namespaces and the files of deployments.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use quorate_client::{Client, ClientError, ClientOptions};
use quorate_types::access::{TokenDetail, TokenInfo};
use quorate_types::compaction::{Compaction, NodeCompaction};
use quorate_types::deployment::{DeploymentSpec, Mount};
use quorate_types::http::{BlobStatus, Issued, ServerBlobs};
use quorate_types::namespace::{NamespacePage, NamespaceView};
use quorate_types::query::Consistency;
use quorate_types::quota::StoredAmounts;
use quorate_types::{Digest, NodeId, RequestError, Time};

use crate::Serde;

traits! {
    [Clone + Debug + Eq + Serde + Send + Sync] Mount, NodeCompaction, TokenDetail;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        BlobStatus, Compaction, NamespacePage, NamespaceView;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] ServerBlobs;
}

fields! {
    BlobStatus { servers: Vec<ServerBlobs> }
    Compaction {
        complete: bool, nodes: Vec<NodeCompaction>, packs_rewritten: u64, packs_unreadable: u64
    }
    DeploymentSpec {
        labels: BTreeMap<String, String>, passthrough: bool, args: Vec<String>,
        mounts: BTreeMap<String, Mount>, tmp_bytes: Option<u64>, memory_bytes: Option<u64>,
        success_statuses: BTreeSet<u8>, stream_output: bool
    }
    Mount { digest: Digest, writable: bool }
    NamespacePage { namespaces: Vec<NamespaceView>, cursor: Option<String>, stale: bool }
    NamespaceView {
        name: String, tasks: u64, keys: u64, agents: u64, deployments: u64, policies: u64,
        quotas: u64, schedules: u64, secrets: u64
    }
    NodeCompaction { node: NodeId, blobs_deleted: u64, uploads_kept: u64, error: Option<String> }
    ServerBlobs { node: NodeId, missing: u64, lost: u64, copying: u64, lacks_space: bool }
    StoredAmounts { deployments: Option<u64>, blob_bytes: Option<u64> }
    TokenDetail { info: TokenInfo, backup_only: bool }
}

functions! {
    fn Client::with_files(ClientOptions, Option<&Path>, Option<&Path>)
        -> Result<Client, ClientError>;
    fn DeploymentSpec::check_instance_settings(&DeploymentSpec) -> Result<(), RequestError>;
    fn DeploymentSpec::has_instance_settings_of(&DeploymentSpec, &DeploymentSpec) -> bool;
}

functions! {
    const fn Mount::new(Digest, bool) -> Mount;
    const fn NodeCompaction::new(NodeId) -> NodeCompaction;
    const fn TokenDetail::new(TokenInfo, bool) -> TokenDetail;
}

functions! {
    async fn Client::blob_status(&Client) -> Result<BlobStatus, ClientError>;
    async fn Client::compact(&Client) -> Result<Compaction, ClientError>;
    async fn Client::create_backup_token(&Client, &str, Option<Duration>)
        -> Result<Issued<TokenDetail>, ClientError>;
    async fn Client::has_blob(&Client, Digest) -> Result<bool, ClientError>;
    async fn Client::namespaces(&Client, Option<&str>, u32, Consistency)
        -> Result<NamespacePage, ClientError>;
    async fn Client::record_backup(&Client, Time) -> Result<(), ClientError>;
    async fn Client::remove_member_accepting_data_loss(&Client, NodeId) -> Result<(), ClientError>;
    async fn Client::token_details(&Client) -> Result<Vec<TokenDetail>, ClientError>;
}

type NamedAmount = (&'static str, Option<u64>);
const _: fn(&StoredAmounts) -> Vec<NamedAmount> = |amounts| amounts.named().collect();
