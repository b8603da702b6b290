//! Arguments of `quorate token` and `quorate context`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use quorate_types::access::Role;

use super::value::{self, SECOND};
use crate::context::store;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again.
    #[command(after_help = "\
Examples:
  quorate token create grafana --role viewer
  quorate token create ci --role worker --namespace builds --ttl 30d -o json

Each role includes the ones before it:
  viewer    Read, except backups, tokens and invitations
  worker    Run agents, submit tasks, call, and write keys, locks and blobs
  operator  Cancel, retry and remove tasks, change policies and plugins, and drain nodes
  admin     Manage tokens, members and trust, and take backups")]
    Create(CreateTokenArgs),
    /// List tokens, without their secrets. With --namespace, list those that can use it.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate token ls")]
    Ls,
    /// Revoke a token, which also ends its open streams.
    #[command(visible_alias = "rm", after_help = "Example:\n  quorate token revoke ci")]
    Revoke {
        /// Token name.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// Token name, which the audit log records.
    pub(crate) name: String,
    /// Role, which decides the requests that the token may make.
    #[arg(short, long, value_parser = role())]
    pub(crate) role: Role,
    /// Limit the token to this namespace. Repeatable. By default, it can use all.
    // This replaces the global flag of the same name, which takes only one value.
    #[arg(short, long, value_delimiter = ',')]
    pub(crate) namespace: Vec<String>,
    /// Expire the token after this long. By default, it never expires. A bare number is seconds.
    #[arg(long, value_parser = value::duration(SECOND, value::MILLISECOND..), value_name = "DURATION")]
    pub(crate) ttl: Option<Duration>,
}

fn role() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(["viewer", "worker", "operator", "admin"])
        .try_map(|name| name.parse::<Role>().map_err(|error| error.to_string()))
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Save --url, --token and --ca-cert under a name. The first context becomes the current one.
    #[command(after_help = "\
Examples:
  QUORATE_TOKEN=$(cat admin-token) quorate context add prod --url node-1:7400 --ca-cert ca.pem
  quorate context add ci --url https://node-1:7400,https://node-2:7400 --token TOKEN --use")]
    Add {
        /// Context name.
        #[arg(value_parser = store::name)]
        name: String,
        /// Also make it the current context.
        #[arg(long = "use")]
        select: bool,
        /// Overwrite an existing context of that name.
        #[arg(long)]
        replace: bool,
    },
    /// Select the context that commands use.
    #[command(after_help = "Example:\n  quorate context use prod")]
    Use {
        /// Context name.
        #[arg(value_parser = store::name)]
        name: String,
    },
    /// List contexts, without their tokens.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate context ls")]
    Ls,
    /// Delete a context from this machine. Its token stays valid.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate context rm prod")]
    Rm {
        /// Context name.
        #[arg(value_parser = store::name)]
        name: String,
    },
}
