//! Arguments of `quorate node start` and `quorate node check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::strings::{self, Name, Sensitive, Text};
use super::value::{self, SECOND};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate node start --dir /var/lib/quorate
  quorate node start --dir /var/lib/quorate --advertise node-2.example.org --join TOKEN
  quorate node start --dir /var/lib/quorate --join WORKER_TOKEN --label gpu=a100 --label zone=b
  quorate node start --dir node --secret-file secret --seed quorate.internal --name a --first a --initial-nodes a,b,c

The first start writes DIR/node.toml. At a later start, flags and QUORATE_<TABLE>_<KEY> variables
override that file without changing it.")]
pub(crate) struct NodeStartArgs {
    /// The directory for the node's config, keys and data. It is created if it is missing.
    #[arg(long, env = "QUORATE_DIR", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Join a cluster with a token from `quorate cluster invite`. The token decides whether the
    /// node is a server or a worker.
    #[arg(long, env = "QUORATE_JOIN", hide_env_values = true, value_name = "TOKEN")]
    pub(crate) join: Option<Sensitive>,
    /// Read the join token from this file.
    #[arg(long, env = "QUORATE_JOIN_FILE", value_name = "FILE")]
    pub(crate) join_file: Option<PathBuf>,
    /// The address on which to accept peers. Defaults to 0.0.0.0:7401.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<Text>,
    /// The host name or address at which other machines reach this one. Defaults to its IP address.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) advertise: Option<Text>,
    /// The address of the API, which serves TLS. Defaults to 0.0.0.0:7400.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) api_listen: Option<Text>,
    /// The node's display name. Defaults to its host name.
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// A label by which deployments can select this node. Repeatable. At a restart, the labels
    /// given replace all others.
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub(crate) labels: Vec<Text>,
    /// The id of a new cluster. Defaults to a generated one.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<Name>,
    /// Number of shards of a new cluster. Defaults to 1, and cannot change later.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) shards: Option<u16>,
    /// Number of voters up to which joining nodes are promoted: 1, 3, 5 or 7. Defaults to 3.
    #[arg(long)]
    pub(crate) voters: Option<u8>,
    /// Remove a worker node that has been down for this long; 0 means never. Defaults to 24h.
    /// A bare number is seconds.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
    pub(crate) remove_worker_after: Option<Duration>,
    /// Remove this worker node from the cluster when SIGTERM or SIGINT stops it.
    #[arg(long)]
    pub(crate) leave_on_exit: bool,
    /// An address at which members can be found. Every record of a name is tried. Repeatable.
    #[arg(long = "seed", value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub(crate) seeds: Vec<Text>,
    /// Find the members' addresses on the local network by mDNS.
    #[arg(long)]
    pub(crate) mdns: bool,
    /// A secret that all nodes share. With --seed, the node joins with it instead of a token.
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// The name of the node that creates the cluster, once every address of the seeds has answered
    /// that it has none.
    #[arg(long, env = "QUORATE_FIRST", value_name = "NAME")]
    pub(crate) first: Option<Name>,
    /// The names of a new cluster's nodes, the same on each. --first waits for all of these too.
    /// Needed unless there are several seeds, one for each node.
    #[arg(long, env = "QUORATE_INITIAL_NODES", value_name = "NAME,...", value_delimiter = ',')]
    #[arg(value_parser = strings::checked(|name| Ok(name.trim().to_owned())))]
    pub(crate) initial_nodes: Vec<Name>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("config").required(true), after_help = "\
Examples:
  quorate node check -f node.toml
  quorate node check --dir /var/lib/quorate")]
pub(crate) struct NodeCheckArgs {
    /// The node's TOML config file.
    #[arg(short, long, value_name = "FILE", group = "config")]
    pub(crate) file: Option<PathBuf>,
    /// The directory of a node that `quorate node start` created.
    #[arg(long, value_name = "DIR", group = "config")]
    pub(crate) dir: Option<PathBuf>,
}
