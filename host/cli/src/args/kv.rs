//! Arguments of `quorate kv`, `quorate lock` and `quorate elect`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::LeaseOptions;
use quorate_types::kv::{Expect, LeaseId, Revision};
use quorate_types::limits::{LEASE_MS_MAX, LEASE_MS_MIN};

use super::strings::{Key, Text};
use super::value::{self, SECOND};

const TTLS: RangeInclusive<Duration> =
    Duration::from_millis(LEASE_MS_MIN)..=Duration::from_millis(LEASE_MS_MAX);

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Print the value of a key.
    #[command(after_help = "\
Examples:
  quorate kv get app/config
  quorate kv get app/config -o json")]
    Get {
        /// Key to read.
        key: Key,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Set the value of a key.
    #[command(after_help = "\
Examples:
  quorate kv put app/config hello
  quorate kv put app/config --file config.toml --if-version 3
  quorate kv put app/once x --if-absent")]
    Put {
        /// Key to write.
        key: Key,
        /// Value, as text.
        #[arg(group = "content", required_unless_present = "file")]
        value: Option<Text>,
        /// Read the value from a file (`-` for stdin). At most 64 KiB.
        #[arg(short, long, group = "content", value_name = "FILE")]
        file: Option<PathBuf>,
        /// Attach the key to this lease. The key is deleted when the lease ends.
        #[arg(long)]
        lease: Option<LeaseId>,
        #[command(flatten)]
        precondition: Precondition,
    },
    /// Delete a key, or all keys with a prefix.
    #[command(visible_alias = "delete")]
    #[command(after_help = "\
Examples:
  quorate kv del app/config --if-version 3
  quorate kv del app/ --prefix")]
    Del {
        /// Key or prefix to delete.
        key: Key,
        /// Delete all keys with this prefix. It must include the whole partition key, as in `app/`.
        #[arg(long, conflicts_with_all = ["if_absent", "if_version", "if_modified"])]
        prefix: bool,
        #[command(flatten)]
        precondition: Precondition,
    },
    /// List keys in order.
    ///
    /// A prefix with a whole partition key, such as `app/`, is read from one shard. Any other
    /// listing reads each shard at its own time, so it is not one snapshot.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate kv ls
  quorate kv ls app/
  quorate kv ls app/con --limit 500 -o jsonl")]
    Ls {
        /// Key prefix. By default, all keys are listed.
        #[arg(default_value = "", hide_default_value = true)]
        prefix: Key,
        /// Maximum number of keys to list.
        #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        /// Continue from the cursor printed after the previous page.
        #[arg(long)]
        cursor: Option<Text>,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Watch a key or prefix for changes until interrupted.
    #[command(after_help = "\
Examples:
  quorate kv watch app/config
  quorate kv watch app/ --prefix -o jsonl")]
    Watch {
        /// Key or prefix to watch.
        key: Key,
        /// Watch all keys with this prefix.
        #[arg(long)]
        prefix: bool,
        /// Resume after this revision. By default, only new changes are shown.
        #[arg(long, value_name = "REVISION")]
        after: Option<Revision>,
    },
    /// Run a transaction: check conditions, then apply one branch atomically.
    #[command(after_help = "\
Example:
  echo '{\"compare\": [{\"key\": \"app/a\", \"is\": \"absent\"}],
         \"then\": [{\"put\": {\"key\": \"app/a\", \"value\": {\"text\": \"x\"}}}],
         \"else\": [{\"get\": {\"key\": \"app/a\"}}]}' | quorate kv txn -")]
    Txn {
        /// JSON file in the format of POST /v1/kv:txn (`-` for stdin).
        file: PathBuf,
    },
    /// Run independent operations in one request. The first failure sets the exit code.
    #[command(after_help = "\
Example:
  echo '{\"ops\": [{\"put\": {\"key\": \"app/a\", \"value\": {\"text\": \"x\"}}},
                 {\"delete\": {\"key\": \"app/b\"}}]}' | quorate kv batch -")]
    Batch {
        /// JSON file in the format of POST /v1/kv:batch (`-` for stdin).
        file: PathBuf,
    },
    /// Manage leases. A key that is attached to a lease is deleted when the lease ends.
    #[command(subcommand)]
    Lease(LeaseCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grant a lease for one partition key, and print its id.
    #[command(after_help = "\
Examples:
  quorate kv lease grant app --ttl 1m
  quorate kv put app/host-1 up --lease \"$(quorate kv lease grant app)\"")]
    Grant {
        /// Partition key: the first segment of the lease's keys, such as `app` for `app/host-1`.
        partition_key: Key,
        /// Lease TTL. The lease expires this long after the last keepalive. A bare number is seconds.
        #[arg(long, default_value = "60s", value_parser = value::duration(SECOND, TTLS), value_name = "DURATION")]
        ttl: Duration,
    },
    /// Send keepalives for a lease until interrupted.
    #[command(after_help = "\
Examples:
  quorate kv lease keep-alive l0000000000000001
  quorate kv lease keep-alive l0000000000000001 --once")]
    KeepAlive {
        /// Lease id.
        lease: LeaseId,
        /// Send one keepalive and exit.
        #[arg(long)]
        once: bool,
    },
    /// Revoke a lease, which deletes its keys and releases its locks and elections.
    #[command(after_help = "Example:\n  quorate kv lease revoke l0000000000000001")]
    Revoke {
        /// Lease id.
        lease: LeaseId,
    },
    /// List leases.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate kv lease ls")]
    Ls,
}

/// Precondition of a write.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct Precondition {
    /// Only if the key does not exist.
    #[arg(long)]
    pub(crate) if_absent: bool,
    /// Only if the key has this version.
    #[arg(long, value_name = "VERSION")]
    pub(crate) if_version: Option<u64>,
    /// Only if the key was last modified at this revision.
    #[arg(long, value_name = "REVISION")]
    pub(crate) if_modified: Option<Revision>,
}

impl Precondition {
    pub(crate) fn expect(&self) -> Option<Expect> {
        let absent = self.if_absent.then_some(Expect::Absent);
        let version = self.if_version.map(Expect::Version);
        absent.or(version).or(self.if_modified.map(Expect::Modified))
    }
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  quorate lock app/deploy -- ./deploy.sh
  quorate lock app/deploy --ttl 30s -- sh -c 'echo $QUORATE_FENCING_TOKEN'
  quorate lock app/deploy --wait 0 -- ./deploy.sh
  quorate lock observe app/deploy
  quorate lock ls

The command runs while the lock is held. If the lock is lost, all of the command's processes are
killed and `quorate lock` exits 4. Otherwise it exits as a shell would: with the command's code, 126
or 127 if the command cannot run, or 128 + N after signal N.

QUORATE_FENCING_TOKEN increases with each holder, so a resource that the command writes to should
reject a token lower than the highest it has seen.")]
pub(crate) struct LockArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<LockCommand>,
    /// Lock name: a key such as `app/deploy`.
    #[arg(required = true)]
    pub(crate) name: Option<Key>,
    #[command(flatten)]
    pub(crate) lease: HoldArgs,
    /// Command to run while holding the lock.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<Text>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// Print the current holder of a lock, and each change, until interrupted.
    #[command(after_help = "Example:\n  quorate lock observe app/deploy")]
    Observe {
        /// Lock name.
        name: Key,
    },
    /// List held locks and their number of waiters.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate lock ls")]
    Ls,
}

/// Lease options shared by locks and elections.
#[derive(Debug, Args)]
pub(crate) struct HoldArgs {
    /// Lease TTL. The lock or leadership is released this long after the last keepalive, or at once
    /// if this process exits. A bare number is seconds.
    #[arg(long, default_value = "10s", value_parser = value::duration(SECOND, TTLS), value_name = "DURATION")]
    pub(crate) ttl: Duration,
    /// Keep the lease when the connection closes, for example during a node restart. A killed
    /// holder then blocks others until --ttl expires.
    #[arg(long)]
    pub(crate) outlive_connection: bool,
    /// Give up after this long and exit 4; 0 tries once. By default, wait indefinitely. A bare
    /// number is seconds.
    #[arg(long, value_parser = value::duration(SECOND, ..), value_name = "DURATION")]
    pub(crate) wait: Option<Duration>,
}

impl HoldArgs {
    pub(crate) fn hold(&self, wait: Option<Duration>) -> LeaseOptions {
        let ttl = self.ttl;
        let hold =
            if self.outlive_connection { LeaseOptions::beyond_connection(ttl) } else { ttl.into() };
        wait.map_or(hold, |wait| hold.wait_timeout(wait))
    }
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  quorate elect app/leader --value host-1
  quorate elect app/leader --value host-1 -- ./serve.sh
  quorate elect observe app/leader -o jsonl

A command runs as under `quorate lock`. Without one, the winner remains leader until it is
interrupted.")]
pub(crate) struct ElectArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<ElectCommand>,
    /// Election name: a key such as `app/leader`.
    #[arg(required = true)]
    pub(crate) name: Option<Key>,
    /// Value to publish to observers while leader, such as an address.
    #[arg(long, default_value = "")]
    pub(crate) value: Text,
    #[command(flatten)]
    pub(crate) lease: HoldArgs,
    /// Command to run while leader.
    #[arg(last = true)]
    pub(crate) command: Vec<Text>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ElectCommand {
    /// Print the current leader, and each change, until interrupted.
    #[command(after_help = "Example:\n  quorate elect observe app/leader")]
    Observe {
        /// Election name.
        name: Key,
    },
    /// List elections that have a leader, and their number of waiting candidates.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate elect ls")]
    Ls,
}
