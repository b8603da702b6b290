//! Arguments of `quorate kv`, `quorate lock` and `quorate elect`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::LeaseOptions;
use quorate_types::kv::{Expect, LeaseId, Revision};

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Print the value of a key.
    #[command(after_help = "\
Examples:
  quorate kv get app/config
  quorate kv get app/config -o json")]
    Get {
        /// Key to read.
        key: String,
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
        key: String,
        /// Value, as text.
        #[arg(group = "content", required_unless_present = "file")]
        value: Option<String>,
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
        key: String,
        /// Delete all keys with this prefix. It must include the whole partition key, as in `app/`.
        #[arg(long, conflicts_with_all = ["if_absent", "if_version", "if_modified"])]
        prefix: bool,
        #[command(flatten)]
        precondition: Precondition,
    },
    /// List the keys with a prefix.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate kv ls app/
  quorate kv ls app/con --limit 500 -o jsonl")]
    Ls {
        /// Key prefix. It must include the whole partition key, as in `app/`.
        prefix: String,
        /// Maximum number of keys to list.
        #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        /// Continue from the cursor printed after the previous page.
        #[arg(long)]
        cursor: Option<String>,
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
        key: String,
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
  quorate kv lease grant app --ttl 60
  quorate kv put app/host-1 up --lease \"$(quorate kv lease grant app)\"")]
    Grant {
        /// Partition key: the first segment of the lease's keys, such as `app` for `app/host-1`.
        partition_key: String,
        /// Lease TTL. The lease expires this long after the last keepalive.
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600), value_name = "SECONDS")]
        ttl: u64,
    },
    /// Send keepalives for a lease until interrupted.
    #[command(alias = "keep")]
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
  quorate lock app/deploy --ttl 30 -- sh -c 'echo $QUORATE_FENCING_TOKEN'
  quorate lock app/deploy --wait 5 -- ./deploy.sh
  quorate lock observe app/deploy
  quorate lock ls

The command runs while the lock is held, and is killed if the lock is lost. `quorate lock` exits
with the command's exit code. QUORATE_FENCING_TOKEN increases with each holder, so a resource that
the command writes to should reject a token lower than the highest it has seen.")]
pub(crate) struct LockArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<LockCommand>,
    /// Lock name: a key such as `app/deploy`.
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) lease: HoldArgs,
    /// Command to run while holding the lock.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// Print the current holder of a lock, and each change, until interrupted.
    #[command(after_help = "Example:\n  quorate lock observe app/deploy")]
    Observe {
        /// Lock name.
        name: String,
    },
    /// List held locks and their number of waiters.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate lock ls")]
    Ls,
}

/// Lease options shared by locks and elections.
#[derive(Debug, Args)]
pub(crate) struct HoldArgs {
    /// Lease TTL. The lock or leadership is released this long after the last keepalive, or at once
    /// if this process exits.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600), value_name = "SECONDS")]
    pub(crate) ttl: u64,
    /// Keep the lease when the connection closes, for example during a node restart. A killed
    /// holder then blocks others until --ttl expires.
    #[arg(long)]
    pub(crate) outlive_connection: bool,
    /// Give up after this many seconds. By default, wait indefinitely.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "SECONDS")]
    pub(crate) wait: Option<u64>,
}

impl HoldArgs {
    pub(crate) fn hold(&self) -> LeaseOptions {
        let ttl = Duration::from_secs(self.ttl);
        let hold =
            if self.outlive_connection { LeaseOptions::beyond_connection(ttl) } else { ttl.into() };
        self.wait.map_or(hold, |wait| hold.wait_timeout(Duration::from_secs(wait)))
    }
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  quorate elect app/leader --value host-1
  quorate elect app/leader --value host-1 -- ./serve.sh
  quorate elect observe app/leader -o jsonl

Without a command, the winner remains leader until it is interrupted.")]
pub(crate) struct ElectArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<ElectCommand>,
    /// Election name: a key such as `app/leader`.
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    /// Value to publish to observers while leader, such as an address.
    #[arg(long, default_value = "")]
    pub(crate) value: String,
    #[command(flatten)]
    pub(crate) lease: HoldArgs,
    /// Command to run while leader.
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ElectCommand {
    /// Print the current leader, and each change, until interrupted.
    #[command(after_help = "Example:\n  quorate elect observe app/leader")]
    Observe {
        /// Election name.
        name: String,
    },
    /// List elections that have a leader, and their number of waiting candidates.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate elect ls")]
    Ls,
}
