//! Arguments of `quorate bench`.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand};
use quorate_types::limits::INLINE_BYTES_MAX;

use super::strings::Name;
use super::value::{self, MILLISECOND, SECOND};
use crate::load::STAMP_BYTES;

const CLIENTS_MAX: usize = 1024;
/// The most operations that one key-value request may have. Tasks share the limit.
const BATCH_MAX: usize = 128;

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure calls, from request to reply.
    #[command(after_help = "\
Examples:
  quorate bench calls
  quorate bench calls --stream --clients 512 --duration 30s
  quorate bench calls --capability shout --count 10000 -o json")]
    Calls {
        #[command(flatten)]
        load: LoadArgs,
        /// Call the agents with this capability. The default is `echo` if an agent answers such
        /// calls, and otherwise a temporary worker inside this command.
        #[arg(short, long)]
        capability: Option<Name>,
        /// Pipeline the calls on one native stream per node, instead of using HTTP.
        #[arg(long)]
        stream: bool,
    },
    /// Measure tasks, from submission to acknowledged completion by temporary workers.
    #[command(after_help = "\
Examples:
  quorate bench tasks
  quorate bench tasks --batch 64 --clients 8 --workers 8 -o json")]
    Tasks {
        #[command(flatten)]
        load: LoadArgs,
        /// Number of workers. Defaults to --clients.
        #[arg(long, value_name = "N", value_parser = between(1, CLIENTS_MAX))]
        workers: Option<usize>,
        /// Tasks per submission, poll and report.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = between(1, BATCH_MAX))]
        batch: usize,
    },
    /// Measure durable puts to temporary keys, on one native stream per node.
    #[command(after_help = "\
Examples:
  quorate bench kv
  quorate bench kv --batch 64 --size 1024 -o json")]
    Kv {
        #[command(flatten)]
        load: LoadArgs,
        /// Puts per request.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = between(1, BATCH_MAX))]
        batch: usize,
    },
}

#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Number of clients, which are spread over the nodes. Each waits for a response before it
    /// sends its next request.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = between(1, CLIENTS_MAX))]
    pub(crate) clients: usize,
    /// Time for which the clients send. The default is 10s, or no limit with --count. A bare number
    /// is seconds.
    #[arg(short, long, value_parser = value::duration(SECOND, MILLISECOND..))]
    pub(crate) duration: Option<Duration>,
    /// Stop after this many operations.
    #[arg(long, value_name = "N", value_parser = between(1, u32::MAX as usize))]
    pub(crate) count: Option<usize>,
    /// Size of each body, input or value: 16 to 65536.
    #[arg(
        long, value_name = "BYTES", default_value_t = 256,
        value_parser = between(STAMP_BYTES, INLINE_BYTES_MAX)
    )]
    pub(crate) size: usize,
}

fn between(min: usize, max: usize) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min as u64..=max as u64)
}
