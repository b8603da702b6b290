//! Arguments of `quorate gossip`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use quorate_types::gossip::{Clock, TTL_MS_MAX};

use super::strings::{Key, Text};
use super::value::{self, SECOND};

const TTLS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(TTL_MS_MAX);

#[derive(Debug, Subcommand)]
pub(crate) enum GossipCommand {
    /// Write a value.
    ///
    /// The value replaces those that the node holds. A concurrent write at another node stays
    /// beside it, as a sibling.
    #[command(after_help = "\
Examples:
  quorate gossip put status/indexer busy --ttl 30s
  quorate gossip put cart/ada milk
  quorate gossip put cart/ada milk,eggs --clock n1.64f1c2a07b3e51d2:17")]
    Put {
        /// Key to write.
        key: Key,
        /// Value, as text.
        #[arg(group = "content", required_unless_present = "file")]
        value: Option<Text>,
        /// Read the value from a file (`-` for stdin). At most 64 KiB.
        #[arg(short, long, group = "content", value_name = "FILE")]
        file: Option<PathBuf>,
        /// Replace only the values that `quorate gossip get` printed with this clock.
        #[arg(long)]
        clock: Option<Clock>,
        /// Last-writer-wins: of concurrent writes, keep only the latest.
        #[arg(long)]
        lww: bool,
        /// Make the value expire after this long.
        #[arg(long, value_parser = value::duration(SECOND, TTLS))]
        ttl: Option<Duration>,
    },
    /// Print the values of a key, one per line, and its clock on standard error.
    #[command(after_help = "\
Examples:
  quorate gossip get status/indexer
  quorate gossip get cart/ada -o json")]
    Get {
        /// Key to read.
        key: Key,
    },
    /// Delete a key. A concurrent write survives.
    #[command(visible_alias = "delete")]
    #[command(after_help = "\
Example:
  quorate gossip del status/indexer")]
    Del {
        /// Key to delete.
        key: Key,
        /// Delete only the values that `quorate gossip get` printed with this clock.
        #[arg(long)]
        clock: Option<Clock>,
    },
    /// List keys in order.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate gossip ls
  quorate gossip ls status/ --limit 500 -o jsonl")]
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
    },
    /// Watch the keys under a prefix until interrupted.
    #[command(after_help = "\
Examples:
  quorate gossip watch status/
  quorate gossip watch status/ --initial -o jsonl")]
    Watch {
        /// Key prefix. By default, all keys are watched.
        #[arg(default_value = "", hide_default_value = true)]
        prefix: Key,
        /// Print the existing keys first. By default, only new changes are shown.
        #[arg(long)]
        initial: bool,
    },
}
