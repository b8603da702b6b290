//! The command line of what runs nodes: one, a local cluster, the demo.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use quorate_types::quorum::check_voters;

/// What can be done with one node.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeVerb {
    /// Run a node in this process until SIGTERM or SIGINT.
    #[command(after_help = "Example:\n  quorate node run -f node.toml")]
    Run(NodeRunArgs),
    /// Print the peer id of a node's key; makes the key file where there is none.
    #[command(after_help = "Example:\n  quorate node key node.key")]
    Key {
        /// The key file.
        file: PathBuf,
    },
    /// Compile a component from standard input: what a node starts for each.
    #[command(hide = true, after_help = "Example: a node starts it")]
    Compile {
        /// What exactly, in the node's words.
        order: String,
    },
    /// Answer for a component from standard input: what `quorate plugin check` starts three of.
    #[command(hide = true, after_help = "Example: quorate plugin check starts it")]
    Answer {
        /// The policy's configuration.
        #[arg(value_name = "JSON")]
        config: String,
    },
}

/// A node's configuration.
#[derive(Debug, Args)]
pub(crate) struct NodeRunArgs {
    /// The node file, TOML.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Stop when standard input closes, as it does when the process that started this one ends.
    #[arg(long, hide = true)]
    pub(crate) tied: bool,
    /// Say one thing to some members of the council and another to the others, and that agents here have
    /// found what they have not: for the demo.
    #[arg(long, hide = true)]
    pub(crate) lies: bool,
}

/// A number of nodes that can begin a cluster, all of them voters, of which one can be killed.
fn survivors(text: &str) -> Result<u8, String> {
    let nodes: u8 = text.parse().map_err(|error| format!("{error}"))?;
    check_voters(nodes.into()).map_err(|error| error.to_string())?;
    if nodes == 1 {
        return Err("one node alone does not survive its death; name 3, 5 or 7".to_owned());
    }
    Ok(nodes)
}

/// A local cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate dev
  quorate dev --nodes 5 --data ./cluster --port 7400
  quorate dev --plugin ./fewest
  quorate dev --signed
  quorate dev --plugin fetch --plugin answer --http example.org")]
pub(crate) struct DevArgs {
    /// How many nodes. 1, 3, 5 or 7 vote in the log, and others follow. 4, 7 or 10 are a council as well.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=10))]
    pub(crate) nodes: u8,
    /// How many shards share the tasks and keys, each with a leader of its own; fixed when the data
    /// directory is made.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) shards: u16,
    /// Where nodes keep their data; a temporary directory, removed at the end, by default.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// The first node's HTTP port, the others' follow; free ports by default.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Take only plugins that a publisher has signed whom the cluster trusts, as a cluster of yours does.
    #[arg(long)]
    pub(crate) signed: bool,
    /// A plugin's folder: it is built, put to work, and built again whenever a source changes. Several.
    #[arg(long = "plugin", value_name = "DIR")]
    pub(crate) plugins: Vec<PathBuf>,
    /// A host of the web that agents of these plugins may speak to. Several.
    #[arg(long = "http", value_name = "HOST", requires = "plugins")]
    pub(crate) http: Vec<String>,
}

/// The demonstration.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate demo
  quorate demo --corpus ~/src --headless -o json
  quorate demo --nodes 5 --seed 7
  quorate demo --chaos kill,lie")]
pub(crate) struct DemoArgs {
    /// Folder to index. Default: a sample of cargo's downloaded sources, or else generated text.
    #[arg(long, value_name = "DIR")]
    pub(crate) corpus: Option<PathBuf>,
    /// How many nodes.
    #[arg(long, default_value_t = 3, value_parser = survivors)]
    pub(crate) nodes: u8,
    /// How many shards share the tasks, each with a leader of its own.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) shards: u16,
    /// Draws the sample, the queries and the moments.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// What goes wrong meanwhile. With `lie` there is one node more than asked for.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill")]
    pub(crate) chaos: Vec<Chaos>,
    /// No live view.
    #[arg(long)]
    pub(crate) headless: bool,
}

/// What goes wrong in a demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Chaos {
    /// The leader is killed with SIGKILL and started again.
    Kill,
    /// One of four members of a council tells each of the others something else.
    Lie,
}
