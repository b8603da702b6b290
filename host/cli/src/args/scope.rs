//! The scope of each command, which decides the global flags that apply to it.

use std::time::Duration;

use super::access::{ContextCommand, TokenCommand};
use super::bft::BftCommand;
use super::cluster::ClusterCommand;
use super::kv::{ElectCommand, KvCommand, LeaseCommand, LockCommand};
use super::plugin::PluginCommand;
use super::run::NodeCommand;
use super::swarm::SwarmCommand;
use super::{AgentCommand, Cli, Command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Works on this machine and ends by itself.
    Local,
    /// Runs nodes on this machine.
    Server,
    /// Talks to a server and ends by itself.
    Request,
    /// Talks to a cluster for as long as the user, or the user's command, decides.
    Stream,
}

impl Command {
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Self::Node(NodeCommand::Run(_) | NodeCommand::Start(_))
            | Self::Dev(_)
            | Self::Demo(_) => Scope::Server,
            Self::Node(NodeCommand::Drain(_)) | Self::Token(_) => Scope::Request,
            Self::Node(_)
            | Self::Context(_)
            | Self::Completion(_)
            | Self::Man(_)
            | Self::Sim(_)
            | Self::Storage(_)
            | Self::Cluster(ClusterCommand::Restore(_) | ClusterCommand::Recover(_))
            | Self::Bft(
                BftCommand::Key { .. } | BftCommand::Init { .. } | BftCommand::Verify { .. },
            )
            | Self::Plugin(
                PluginCommand::New(_)
                | PluginCommand::Build(_)
                | PluginCommand::Test(_)
                | PluginCommand::Check(_)
                | PluginCommand::Bench(_)
                | PluginCommand::Sign(_)
                | PluginCommand::Inspect(_),
            ) => Scope::Local,
            Self::Lock(args) if matches!(args.subcommand, Some(LockCommand::Ls)) => Scope::Request,
            Self::Elect(args) if matches!(args.subcommand, Some(ElectCommand::Ls)) => {
                Scope::Request
            }
            Self::Call(args) if args.deadline_ms.is_some() => Scope::Stream,
            Self::Gossip(super::gossip::GossipCommand::Watch { .. }) => Scope::Stream,
            Self::Gossip(_) => Scope::Request,
            Self::Swarm(SwarmCommand::Broadcast(args)) if args.deadline_ms.is_some() => {
                Scope::Stream
            }
            Self::Swarm(SwarmCommand::Leader { watch: true, .. }) => Scope::Stream,
            Self::Swarm(_) => Scope::Request,
            Self::Agent(AgentCommand::Deployment(cmd)) if cmd.follows() => Scope::Stream,
            Self::Lock(_)
            | Self::Elect(_)
            | Self::Events(_)
            | Self::Mcp
            | Self::Bench(_)
            | Self::Cluster(ClusterCommand::Events { .. })
            | Self::Bft(BftCommand::Watch { .. })
            | Self::Kv(
                KvCommand::Watch { .. }
                | KvCommand::Lease(LeaseCommand::KeepAlive { once: false, .. }),
            ) => Scope::Stream,
            Self::Task(_)
            | Self::Call(_)
            | Self::Kv(_)
            | Self::Agent(_)
            | Self::Policy(_)
            | Self::Plugin(_)
            | Self::Cluster(_)
            | Self::Doctor
            | Self::Member(_)
            | Self::Audit(_)
            | Self::Decide(_)
            | Self::Queue(_)
            | Self::Schedule(_)
            | Self::Blob(_)
            | Self::Bft(_) => Scope::Request,
        }
    }

    fn has_namespace(&self) -> bool {
        match self {
            Self::Token(cmd) => matches!(cmd, TokenCommand::Create(_) | TokenCommand::Ls),
            Self::Context(_)
            | Self::Agent(AgentCommand::Apply { .. } | AgentCommand::Rollback { .. })
            | Self::Policy(_)
            | Self::Plugin(_)
            | Self::Cluster(_)
            | Self::Doctor
            | Self::Member(_)
            | Self::Audit(_)
            | Self::Decide(_)
            | Self::Bft(_)
            | Self::Node(_)
            | Self::Dev(_)
            | Self::Demo(_)
            | Self::Sim(_)
            | Self::Blob(_)
            | Self::Completion(_)
            | Self::Man(_)
            | Self::Storage(_) => false,
            Self::Task(_)
            | Self::Call(_)
            | Self::Kv(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::Agent(_)
            | Self::Swarm(_)
            | Self::Gossip(_)
            | Self::Queue(_)
            | Self::Schedule(_)
            | Self::Mcp
            | Self::Bench(_)
            | Self::Events(_) => true,
        }
    }

    pub(crate) fn uses_cluster(&self) -> bool {
        let is_registry_pull = matches!(self, Self::Plugin(PluginCommand::Pull(args)) if args.plugin.name.contains(':'));
        matches!(self.scope(), Scope::Request | Scope::Stream) && !is_registry_pull
    }
}

impl Cli {
    /// The limit on the whole command. QUORATE_TIMEOUT applies to a whole shell session, so it does
    /// not end nodes, builds, watches or a locked command.
    pub(crate) fn time_limit(&self) -> Option<Duration> {
        let applies = self.global.is_flag("timeout") || self.command.scope() == Scope::Request;
        self.global.timeout.filter(|_timeout| applies)
    }

    /// Explains each global flag that cannot affect this command. These are not errors, because an
    /// alias may pass the same flags to every command.
    pub(crate) fn unused_flags(&self) -> Vec<String> {
        let takes_cluster = self.command.uses_cluster()
            || matches!(self.command, Command::Context(ContextCommand::Add { .. }));
        let offline = "this command does not connect to a cluster";
        [
            ("namespace", self.command.has_namespace(), "this command has no namespace"),
            ("url", takes_cluster, offline),
            ("token", takes_cluster, offline),
            ("ca_cert", takes_cluster, offline),
            ("context", self.command.uses_cluster(), offline),
        ]
        .into_iter()
        .filter(|(flag, is_used, _reason)| !is_used && self.global.is_flag(flag))
        .map(|(flag, _is_used, reason)| {
            format!("--{} has no effect: {reason}", flag.replace('_', "-"))
        })
        .collect()
    }
}
