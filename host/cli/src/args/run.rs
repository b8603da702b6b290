//! Arguments of the commands that work on this machine: `node`, `dev`, `demo` and `storage`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use quorate_node::TcpRule;
use quorate_types::quorum::check_voters;

use super::strings::{Pattern, Text};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Create a cluster, join one, or restart the node in a directory. Runs until SIGTERM or SIGINT.
    Start(Box<super::node::NodeStartArgs>),
    /// Run a node from a config file until SIGTERM or SIGINT.
    #[command(after_help = "Example:\n  quorate node run -f node.toml")]
    Run(NodeRunArgs),
    /// Validate a node's config and the files that it names. Exits 7 on failure.
    Check(super::node::NodeCheckArgs),
    /// Move leadership and work away from a node before maintenance.
    Drain(super::cluster::DrainArgs),
    /// Print the peer id of a node key. Creates the key file if it is missing.
    #[command(after_help = "Example:\n  quorate node key node.key")]
    Key {
        /// Key file.
        file: PathBuf,
    },
    /// Compile a component from stdin. Nodes run this as a subprocess.
    #[command(hide = true, after_help = "Example: none; nodes run this internally")]
    Compile {
        /// Compilation request, encoded by the node.
        order: Text,
    },
    /// Print a digest of the choices of a policy from stdin, for the determinism check.
    #[command(hide = true, after_help = "Example: none; `plugin check` runs this internally")]
    Answer {
        /// Policy configuration.
        #[arg(value_name = "JSON")]
        config: Text,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NodeRunArgs {
    /// The node's TOML config file.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Remove this worker node from the cluster when SIGTERM or SIGINT stops it.
    #[arg(long)]
    pub(crate) leave_on_exit: bool,
    /// Shut down when stdin closes, which happens when the parent process exits.
    #[arg(long, hide = true)]
    pub(crate) tied: bool,
    /// Equivocate in the council and forge task results. Used by the demo.
    #[arg(long, hide = true)]
    pub(crate) byzantine: bool,
}

/// Parses a valid voter count that tolerates the loss of one node.
fn parse_voter_count(text: &str) -> Result<u8, String> {
    let nodes: u8 = text.parse().map_err(|error| format!("{error}"))?;
    check_voters(nodes.into()).map_err(|error| error.to_string())?;
    if nodes == 1 {
        return Err("a single node cannot survive a failure; use 3, 5 or 7".to_owned());
    }
    Ok(nodes)
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate dev
  quorate dev --nodes 5 --data ./cluster --port 7400
  quorate dev --workers 5
  quorate dev --plugin ./fewest
  quorate dev --signed
  quorate dev --plugin fetch --plugin answer --http example.org")]
pub(crate) struct DevArgs {
    /// Number of servers. The largest odd number of them, up to 7, are Raft voters: 3 of 4, for
    /// example. The rest are learners. 4, 7 or 10 nodes also form a council.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=10))]
    pub(crate) nodes: u8,
    /// Number of worker nodes beside them, which store no shards and host only deployed agents.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=246))]
    pub(crate) workers: u8,
    /// Number of shards, each with its own leader. Fixed when the data directory is created.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) shards: u16,
    /// Data directory. Defaults to a temporary directory that is removed on exit.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// API port of the first node; the others count up from it. The default, 0, picks free ports.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Require plugins to be signed by a trusted publisher, as a production cluster does.
    #[arg(long)]
    pub(crate) signed: bool,
    /// Plugin directory to build, deploy and reload whenever a source changes. Repeatable.
    #[arg(long = "plugin", value_name = "DIR")]
    pub(crate) plugins: Vec<PathBuf>,
    /// Host to which deployed agents and those from --plugin may send HTTP requests, or `public`
    /// for every host with a public address. Repeatable.
    #[arg(long = "http", value_name = "HOST")]
    pub(crate) http: Vec<Pattern>,
    /// Host and port to which those agents may open TCP connections. Repeatable.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) tcp: Vec<TcpRule>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate demo
  quorate demo --corpus ~/src --headless -o json
  quorate demo --nodes 5 --seed 7
  quorate demo --chaos kill,byzantine")]
pub(crate) struct DemoArgs {
    /// Folder to index. Default: a sample of cargo's downloaded sources, or else generated text.
    #[arg(long, value_name = "DIR")]
    pub(crate) corpus: Option<PathBuf>,
    /// Number of nodes: 3, 5 or 7.
    #[arg(long, default_value_t = 3, value_parser = parse_voter_count)]
    pub(crate) nodes: u8,
    /// Number of shards, each with its own leader.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) shards: u16,
    /// Random seed for the file sample and the queries.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Faults to inject. `byzantine` adds one node to --nodes.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill")]
    pub(crate) chaos: Vec<Chaos>,
    /// Disable the live progress display.
    #[arg(long)]
    pub(crate) headless: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Chaos {
    /// Kill the leader with SIGKILL, then restart it.
    Kill,
    /// Add a council member that equivocates and forges task results.
    Byzantine,
}

#[derive(Debug, Subcommand)]
pub(crate) enum StorageCommand {
    /// Verify every checksum and digest in a data directory or backup. Exits 7 on corruption.
    ///
    /// The command also lists the blobs that records refer to and that are missing.
    #[command(after_help = "\
Examples:
  quorate storage verify ./cluster/node-1/data
  quorate storage verify ./data -o json
  quorate storage verify tuesday.backup")]
    Verify(VerifyArgs),
    /// Show log segments, groups, votes, snapshots and sizes.
    #[command(after_help = "\
Examples:
  quorate storage inspect ./cluster/node-1/data
  quorate storage inspect ./data -o json")]
    Inspect(DataDirArgs),
    /// Copy the blobs that a stopped server lacks from other data directories or from backups.
    ///
    /// Each blob is verified. The other servers fetch the blobs once this one runs again.
    #[command(after_help = "\
Examples:
  quorate storage import-blobs ./data --from /mnt/old-node-2/data
  quorate storage import-blobs ./data --from monday.backup")]
    ImportBlobs(ImportBlobsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ImportBlobsArgs {
    /// The stopped server's `data_dir`.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// A directory with another node's `blobs` folder, or a backup file. It is not modified. Repeatable.
    #[arg(long, value_name = "DIR|FILE", required = true)]
    pub(crate) from: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// A stopped node's `data_dir`, or a backup file. It is not modified.
    #[arg(value_name = "DIR|FILE")]
    pub(crate) path: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct DataDirArgs {
    /// A stopped node's `data_dir`. It is not modified.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}
