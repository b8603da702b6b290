//! Arguments of `quorate cluster` and `quorate member`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use quorate_types::address::Address;
use quorate_types::member::NodeRole;
use quorate_types::parse::{self, ParseError};
use quorate_types::restriction::Restriction;
use quorate_types::rotation::Phase;
use quorate_types::{Generation, GroupId, NodeId};

use super::strings::{Label, Name, Pattern, Text};
use super::value::{self, HOUR, MILLISECOND, SECOND};

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show each node's Raft groups, leaders and state digests.
    ///
    /// Exits 6 with a diagnosis if a group has no leader, or 7 if two replicas differ at the same log index.
    #[command(after_help = "Example:\n  quorate cluster status -o json")]
    Status,
    /// Stream the node failures, partitions, breaker changes and promotions that one node observes.
    ///
    /// The node's recent history comes first. This works without a quorum.
    #[command(after_help = "\
Examples:
  quorate cluster events
  quorate cluster events --after now -o jsonl")]
    Events {
        /// Start after this event id or RFC 3339 time, or at `now`.
        #[arg(long, value_name = "ID|TIME|now", value_parser = parse_event_position)]
        after: Option<u64>,
    },
    /// Print a join token for `quorate node start --join`, or list and revoke invitations.
    Invite(InviteArgs),
    /// Rotate the cluster secret, and with it the CA and the admin token.
    #[command(subcommand)]
    Secret(ClusterSecretCommand),
    /// Back up the cluster to a file or to standard output.
    ///
    /// The backup holds a point-in-time snapshot of each group and the blobs that it refers to.
    /// If a blob cannot be fetched, the command saves the rest, lists what is missing and exits 7.
    #[command(after_help = "\
Examples:
  quorate cluster backup tuesday.backup
  quorate cluster backup tuesday.backup --without-blobs
  quorate cluster backup --stdout | gzip > tuesday.backup.gz
  quorate storage verify tuesday.backup")]
    Backup(BackupArgs),
    /// Erase deleted data from the history, logs, snapshots, packs and blobs of every node.
    ///
    /// The cluster keeps serving meanwhile, and the command is safe to interrupt and repeat. If it
    /// cannot reach a node, it compacts the others, names that node and exits 7.
    #[command(after_help = "\
Examples:
  quorate task rm --label customer=42
  quorate cluster compact")]
    Compact,
    /// Create the data directory of a new cluster's node from a backup. Runs offline.
    #[command(after_help = "\
Examples, on each voter of the new cluster:
  quorate cluster restore tuesday.backup -f node-1.toml
  quorate cluster restore tuesday.backup -f node-2.toml --generation 1:5f…")]
    Restore(RestoreArgs),
    /// Restart from a single surviving node after quorum is permanently lost. Runs offline.
    ///
    /// Writes that the survivor does not have are lost. Without --accept-loss, the command only
    /// shows how far the survivor's log reaches, and which blobs the survivor lacks.
    #[command(after_help = "\
Examples, on the stopped survivors:
  quorate cluster recover -f node-1.toml
  quorate cluster recover -f node-1.toml --accept-loss")]
    Recover(RecoverArgs),
    /// List, add, remove and replace members.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Change the set of voters.
    #[command(subcommand)]
    Voters(VotersCommand),
    /// Transfer Raft leadership.
    #[command(subcommand)]
    Leader(LeaderCommand),
    /// Show or raise the cluster's feature level.
    ///
    /// Raise the level after upgrading every node. Older binaries can then no longer join.
    #[command(subcommand)]
    FeatureLevel(FeatureLevelCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterSecretCommand {
    /// Replace the cluster secret, the CA and the admin token, in three phases.
    ///
    /// Without flags, this starts a rotation and prints the new admin token. Nodes then accept the
    /// old and the new credentials, until the last phase. Each command waits for the running nodes,
    /// and can be repeated.
    #[command(after_help = "\
Examples, with clients given the new ca.pem and admin token after the first:
  quorate cluster secret rotate
  quorate cluster secret rotate --phase issue
  quorate cluster secret rotate --phase retire")]
    Rotate(RotateArgs),
    /// Show the phase of the rotation, and each node's progress.
    #[command(after_help = "\
Examples:
  quorate cluster secret status
  quorate cluster secret status -o json")]
    Status,
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Enter this phase: `trust` adds the new root and admin token, `issue` serves certificates of
    /// the new root, and `retire` refuses the old credentials and ends open invitations.
    #[arg(long, default_value = "trust", value_parser = phase())]
    pub(crate) phase: Phase,
    /// Run all remaining phases now. Clients fail until they have the new credentials.
    #[arg(long, conflicts_with = "phase")]
    pub(crate) all: bool,
    /// Give up the rotation, and keep the old secret.
    #[arg(long, conflicts_with_all = ["phase", "all", "from_file"])]
    pub(crate) abort: bool,
    /// Take the new secret from this file instead of generating it. Required if a server cannot
    /// update its secret file, such as a mounted one.
    #[arg(long, value_name = "FILE")]
    pub(crate) from_file: Option<PathBuf>,
}

fn phase() -> impl TypedValueParser<Value = Phase> {
    value::one_of(vec![("trust", Phase::Trust), ("issue", Phase::Issue), ("retire", Phase::Retire)])
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  quorate cluster invite --uses 2
  quorate cluster invite --role worker --namespace builds --uses 50
  quorate cluster invite --ttl 10m -o json
  quorate cluster invite ls")]
pub(crate) struct InviteArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<InviteCommand>,
    /// Role of the nodes that join. A worker hosts agents and serves the API, but stores no shards
    /// and never votes.
    #[arg(long, default_value = "server", value_parser = node_role())]
    pub(crate) role: NodeRole,
    /// Limit the workers to the rights of a `worker` token. This is the default.
    #[arg(long)]
    pub(crate) restricted: bool,
    /// Trust the workers fully, so that anyone who controls one is an administrator.
    #[arg(long, conflicts_with = "restricted")]
    pub(crate) unrestricted: bool,
    #[command(flatten)]
    pub(crate) restriction: RestrictionArgs,
    /// Number of nodes that may join with the token: up to 64 servers, or 256 workers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) uses: u32,
    /// Expire the invitation after this long, 30 days at most. A bare number is seconds.
    #[arg(
        long, default_value = "1h", value_name = "DURATION",
        value_parser = value::duration(SECOND, MILLISECOND..=30 * 24 * HOUR)
    )]
    pub(crate) ttl: Duration,
}

impl InviteArgs {
    pub(crate) fn is_restricted(&self) -> bool {
        self.restricted || self.role.is_worker() && !self.unrestricted
    }
}

#[derive(Debug, Args)]
pub(crate) struct RestrictionArgs {
    /// Namespace that a restricted worker may use. Repeatable. By default, it can use all.
    // This replaces the global flag of the same name, which takes only one value.
    #[arg(short, long, value_delimiter = ',')]
    namespace: Vec<Name>,
    /// Label of a restricted worker, which cannot choose its own. Repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Label::of_node)]
    label: Vec<Label>,
    /// Name for a restricted worker's certificate that does not resolve to the worker's address, or
    /// `*.suffix`. Repeatable.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<Pattern>,
}

impl RestrictionArgs {
    pub(crate) fn restriction(&self) -> Restriction {
        let mut restriction = Restriction::new(&self.namespace);
        let labels = self.label.iter().cloned();
        restriction.labels.extend(labels.map(|Label { name, value }| (name, value)));
        restriction.hosts.extend(self.host.iter().map(String::from));
        restriction
    }
}

fn node_role() -> impl TypedValueParser<Value = NodeRole> {
    value::one_of(vec![("server", NodeRole::Server), ("worker", NodeRole::Worker)])
}

#[derive(Debug, Subcommand)]
pub(crate) enum InviteCommand {
    /// List invitations, and the nodes that have joined with each.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate cluster invite ls")]
    Ls,
    /// Revoke an invitation. Nodes that have joined with it remain members.
    #[command(
        visible_alias = "rm",
        after_help = "Example:\n  quorate cluster invite revoke 3f9a61c07b2e"
    )]
    Revoke {
        /// Invitation id, as `quorate cluster invite ls` shows it.
        id: Name,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate node drain
  quorate node drain 2 --timeout 10m
  quorate node drain 2 --undo

The command returns once the node leads no group and its hosted agents hold no task. The node stays
drained, also after a restart, until --undo.")]
pub(crate) struct DrainArgs {
    /// The node's id or name. Defaults to the node at --url, or the one started on this machine.
    #[arg(value_name = "NODE")]
    pub(crate) node: Option<Name>,
    /// Let the node lead and take work again.
    #[arg(long)]
    pub(crate) undo: bool,
}

/// An event's id is its time in microseconds, so a time is also a position.
fn parse_event_position(text: &str) -> Result<u64, ParseError> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(u64::MAX);
    }
    parse::time(text).map(|time| time.0)
}

#[derive(Debug, Subcommand)]
pub(crate) enum VotersCommand {
    /// Replace the voters in one joint-consensus step. Give an odd number of members, up to 7.
    ///
    /// New voters first copy every blob. The command waits for as long as that makes progress.
    #[command(after_help = "\
Examples:
  quorate cluster voters set 1,2,3,4,5
  quorate cluster voters set 1,2,3 --group 0")]
    Set {
        /// Node ids.
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<NodeId>,
        /// Change only this group. Defaults to all groups.
        #[arg(long)]
        group: Option<GroupId>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureLevelCommand {
    /// Show the cluster's feature level and the highest level that each member supports.
    #[command(after_help = "Example:\n  quorate cluster feature-level show")]
    Show,
    /// Raise the feature level. Every member must support it, and it can never be lowered.
    #[command(after_help = "\
Examples:
  quorate cluster feature-level raise
  quorate cluster feature-level raise --to 28")]
    Raise {
        /// Target level. Defaults to the highest that every member supports.
        #[arg(long)]
        to: Option<u32>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Transfer leadership to another voter without waiting for an election timeout.
    #[command(after_help = "\
Examples:
  quorate cluster leader transfer
  quorate cluster leader transfer --to 2 --group 0")]
    Transfer {
        /// Target voter. Defaults to the voter with the most up-to-date log.
        #[arg(long)]
        to: Option<NodeId>,
        /// Raft group.
        #[arg(long, default_value = "0")]
        group: GroupId,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Output file. It appears only once the backup is complete, verified and synced.
    #[arg(value_name = "FILE", required_unless_present = "stdout")]
    pub(crate) file: Option<PathBuf>,
    /// Write the backup to standard output, and verify it on the way. Check the exit code.
    #[arg(long, conflicts_with = "file")]
    pub(crate) stdout: bool,
    /// Omit blob contents. Tasks and policies keep only their references to blobs.
    #[arg(long)]
    pub(crate) without_blobs: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `quorate cluster backup`.
    #[arg(value_name = "BACKUP")]
    pub(crate) backup: PathBuf,
    /// The node's config file. Its members become the voters; its data directory must be empty.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Cluster generation printed by the first node's restore. Omit it on the first node.
    #[arg(long)]
    pub(crate) generation: Option<Generation>,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The surviving node's config file.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Confirm that writes missing from this node are lost, and that the lost nodes never return.
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NewMemberArgs {
    /// Node id and peer address. The id must be higher than every id used before.
    #[arg(value_name = "ID@HOST:PORT")]
    pub(crate) endpoint: NodeAddress,
    /// Peer id, as printed by `quorate node key FILE` on the new node.
    #[arg(long, value_name = "PEER_ID")]
    pub(crate) peer: Text,
    /// Display name. Defaults to `node-ID`.
    #[arg(long)]
    pub(crate) name: Option<Name>,
}

/// A node id and its peer address, written `ID@HOST:PORT`.
#[derive(Clone, Debug)]
pub(crate) struct NodeAddress {
    pub(crate) id: NodeId,
    pub(crate) address: Address,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, address) = text.split_once('@').ok_or("expected ID@HOST:PORT")?;
        let id = id.parse().map_err(|error| format!("invalid node id `{id}`: {error}"))?;
        let address = address.parse::<Address>().map_err(|error| format!("{error}"))?;
        Ok(Self { id, address })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members with their role, status, labels and missing blobs, as seen by the node that answers.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate member ls")]
    Ls,
    /// Add a node with a hand-written config file as a learner, which does not vote, or as a worker.
    ///
    /// `quorate cluster invite` needs fewer steps.
    #[command(after_help = "\
Example:
  quorate cluster member add 4@node-4:7401 --peer 12D3KooW…
Then start the node with `join = true` under [node] and at least one existing [[member]]
in its config file. To make it a voter: quorate cluster voters set …")]
    Add {
        #[command(flatten)]
        new: NewMemberArgs,
        /// Role of the node. A worker's config file needs `role = "worker"` under `[node]`.
        #[arg(long, default_value = "server", value_parser = node_role())]
        role: NodeRole,
        /// Trust a new worker fully, so that anyone who controls it is an administrator. By
        /// default, it has the rights of a `worker` token. An existing member keeps its rights.
        #[arg(long)]
        unrestricted: bool,
    },
    /// Limit a worker node to the rights of a `worker` token, or change its restriction.
    ///
    /// The node keeps the namespaces, labels or hosts for which no flag is given. It can lose
    /// namespaces, but never gain one. Its agents in the others are retired.
    #[command(after_help = "\
Examples:
  quorate member restrict 7
  quorate member restrict 7 --namespace builds --label gpu=a100")]
    Restrict {
        /// Node id.
        node: NodeId,
        #[command(flatten)]
        restriction: RestrictionArgs,
    },
    /// Remove a member that does not vote, or a voter that is down. Its id is never reused.
    ///
    /// The command waits while the other servers copy blobs. It exits 4 if the member is unreachable
    /// and may have the only copy of a blob.
    #[command(after_help = "Example:\n  quorate cluster member remove 4")]
    Remove {
        /// Node id.
        node: NodeId,
        /// Remove the server even if it may have the only copy of a blob, which is then lost.
        #[arg(long)]
        accept_data_loss: bool,
    },
    /// Replace a member, running or failed, with a new node that takes over its votes.
    ///
    /// The new node first copies every blob. The command waits for as long as that makes progress.
    #[command(after_help = "\
Example:
  quorate cluster member replace 2 4@10.0.0.4:7000 --peer 12D3KooW…")]
    Replace {
        /// Id of the node to replace.
        old: NodeId,
        #[command(flatten)]
        new: NewMemberArgs,
    },
}
