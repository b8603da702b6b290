//! Arguments of `quorate quota`.

use clap::{Args, Subcommand, ValueEnum, value_parser};
use quorate_types::quota::{QUOTA_LIMIT_MAX, Rate, WEIGHT_MAX};

use super::strings::{Name, Pattern};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Create or change a quota on a queue, on each matching fairness key, or else on the namespace.
    ///
    /// A quota holds across all workers and through a failover, and also applies to the tasks that
    /// are already waiting. A task must meet every quota that covers it. A change keeps the
    /// settings that it does not name.
    #[command(after_help = "\
Examples:
  quorate quota set openai --queue embed --rate 20/s --burst 5
  quorate quota set tenants --key 'tenant/*' --running 4
  quorate quota set accounts --key 'account/*' --ordered
  quorate quota set accounts --running 8 --unset ordered
  quorate quota set team -n team --waiting 100000 --max-keys 50000 --max-key-bytes 16MiB")]
    Set(Box<QuotaSetArgs>),
    /// List the namespace's quotas, and the tasks that each covers.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate quota ls")]
    Ls {
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Remove a quota.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate quota rm openai")]
    Rm {
        /// Quota name.
        name: Name,
    },
}

#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct QuotaSetArgs {
    /// Quota name: letters, digits, `.`, `_` and `-`.
    pub(crate) name: Name,
    /// Cover this queue, or with --key each matching key within this queue.
    #[arg(short, long)]
    pub(crate) queue: Option<Name>,
    /// Cover this fairness key, or with a trailing `*` each key that starts like it, separately.
    #[arg(short, long, value_name = "PATTERN")]
    pub(crate) key: Option<Pattern>,
    /// Maximum number of leased tasks.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) running: Option<u64>,
    /// Maximum number of unfinished tasks without a lease. Further submissions are refused as busy.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) waiting: Option<u64>,
    /// Maximum rate of starts, such as 20/s, 600/m or 5/10s.
    #[arg(long, value_parser = |text: &str| text.parse::<Rate>())]
    pub(crate) rate: Option<Rate>,
    /// Maximum starts at once under --rate. The default is those of 100 ms, and at least 1.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) burst: Option<u64>,
    /// Run each key's tasks one at a time, in the order of submission, through retries.
    #[arg(long)]
    pub(crate) ordered: bool,
    /// Each key's share of the slots. Other keys have 1.
    #[arg(long, value_name = "N")]
    #[arg(value_parser = value_parser!(u32).range(1..=i64::from(WEIGHT_MAX)))]
    pub(crate) weight: Option<u32>,
    #[command(flatten)]
    pub(crate) caps: CapArgs,
    /// Remove what an earlier command has set with this flag. Repeatable.
    #[arg(long, value_name = "FLAG", value_enum, value_delimiter = ',')]
    pub(crate) unset: Vec<QuotaFlag>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum QuotaFlag {
    Queue,
    Key,
    Running,
    Waiting,
    Rate,
    Burst,
    Ordered,
    Weight,
    MaxKeys,
    MaxKeyBytes,
    MaxLeases,
    MaxLocks,
    MaxIdempotencyKeys,
    MaxSchedules,
    MaxSwarms,
    MaxDeployments,
    MaxBlobBytes,
}

#[derive(Debug, Args)]
#[group(multiple = true, conflicts_with_all = ["queue", "key"])]
pub(crate) struct CapArgs {
    /// Maximum number of the namespace's keys in the key-value store.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_keys: Option<u64>,
    /// Maximum size of the namespace's keys and locks with their values, such as 16MiB.
    #[arg(long, value_name = "SIZE", value_parser = quorate_types::parse::size)]
    pub(crate) max_key_bytes: Option<u64>,
    /// Maximum number of the namespace's key-value leases.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_leases: Option<u64>,
    /// Maximum number of the namespace's locks and elections.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_locks: Option<u64>,
    /// Maximum number of entries for the namespace's idempotency keys, apart from those of tasks.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_idempotency_keys: Option<u64>,
    /// Maximum number of the namespace's schedules.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_schedules: Option<u64>,
    /// Maximum number of the namespace's swarms.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_swarms: Option<u64>,
    /// Maximum number of the namespace's deployments.
    #[arg(long, value_name = "N", value_parser = limit)]
    pub(crate) max_deployments: Option<u64>,
    /// Maximum size of the blobs that the namespace's tasks, sessions and keys refer to, such as 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = quorate_types::parse::size)]
    pub(crate) max_blob_bytes: Option<u64>,
}

fn limit(text: &str) -> Result<u64, String> {
    let number = text.trim().parse().ok().filter(|number| (1..=QUOTA_LIMIT_MAX).contains(number));
    number.ok_or_else(|| format!("give a whole number from 1 to {QUOTA_LIMIT_MAX}"))
}
