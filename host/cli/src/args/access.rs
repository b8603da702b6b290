//! Arguments of `quorate token`, `quorate mcp` and `quorate context`.

use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use quorate_types::access::Role;

use super::strings::{self, Name};
use super::value::{self, SECOND};
use crate::context::store;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again.
    #[command(after_help = "\
Examples:
  quorate token create support --role viewer
  quorate token create ci --role worker --namespace builds --ttl 30d -o json
  quorate token create nightly --backup-only
  quorate token create prometheus --metrics-only
  quorate token create chat-app --call-only llm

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
        name: Name,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// Token name, which the audit log records.
    pub(crate) name: Name,
    /// Role, which decides the requests that the token may make.
    #[arg(short, long, value_parser = role(), required_unless_present_any = ["backup_only", "call_only", "metrics_only"])]
    pub(crate) role: Option<Role>,
    /// Let the token take backups and nothing else. A backup holds the data of all namespaces.
    #[arg(long, conflicts_with = "role")]
    pub(crate) backup_only: bool,
    /// Let the token call this capability, also through /v1/http, and do nothing else. Repeatable.
    #[arg(long, value_name = "CAPABILITY", conflicts_with_all = ["role", "backup_only"])]
    pub(crate) call_only: Vec<Name>,
    /// Let the token read /metrics and nothing else. Metrics cover all namespaces.
    #[arg(long, conflicts_with_all = ["role", "backup_only", "call_only"])]
    pub(crate) metrics_only: bool,
    /// Limit the token to this namespace. Repeatable. By default, it can use all.
    // This replaces the global flag of the same name, which takes only one value.
    #[arg(short, long, value_delimiter = ',')]
    pub(crate) namespace: Vec<Name>,
    /// Expire the token after this long. By default, it never expires. A bare number is seconds.
    #[arg(long, value_parser = value::duration(SECOND, value::MILLISECOND..), value_name = "DURATION")]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct McpArgs {
    /// Highest role that the tools have, whatever the token allows. The default is worker.
    /// Cancelling tasks and removing sessions need operator.
    #[arg(long, value_parser = role())]
    pub(crate) role: Option<Role>,
    /// Let the tools reach every namespace of the token. By default, they keep to --namespace, or
    /// else to the namespaces that the token is limited to, or else to `default`.
    #[arg(long)]
    pub(crate) all_namespaces: bool,
}

impl McpArgs {
    pub(super) fn definitions() -> Vec<clap::Arg> {
        Self::augment_args(clap::Command::new("mcp")).get_arguments().cloned().collect()
    }
}

fn role() -> impl TypedValueParser<Value = Role> {
    value::one_of(vec![
        ("viewer", Role::Viewer),
        ("worker", Role::Worker),
        ("operator", Role::Operator),
        ("admin", Role::Admin),
    ])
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
        #[arg(value_parser = strings::checked(store::name))]
        name: Name,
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
        #[arg(value_parser = strings::checked(store::name))]
        name: Name,
    },
    /// List contexts, without their tokens.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate context ls")]
    Ls,
    /// Delete a context from this machine. Its token stays valid.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate context rm prod")]
    Rm {
        /// Context name.
        #[arg(value_parser = strings::checked(store::name))]
        name: Name,
    },
}
