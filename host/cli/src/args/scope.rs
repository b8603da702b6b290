//! The rules of each command: the global flags that apply to it, and what its errors suggest.

use std::time::Duration;

use super::access::{ContextCommand, TokenCommand};
use super::bft::BftCommand;
use super::cluster::{ClusterCommand, MemberCommand};
use super::gossip::GossipCommand;
use super::kv::{ElectCommand, KvCommand, LeaseCommand, LockCommand};
use super::plugin::PluginCommand;
use super::run::NodeCommand;
use super::session::SessionCommand;
use super::swarm::SwarmCommand;
use super::{AgentCommand, CallArgs, Cli, Command};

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

struct Rules {
    scope: Scope,
    has_namespace: bool,
    /// The commands to suggest after a not-found or conflict error.
    hint: &'static str,
}

const STATUS: &str = "`quorate cluster status`";
const AGENTS: &str = "`quorate agent ls`";
const SWARMS: &str = "`quorate swarm ls`, `quorate agent ls`";
const POLICIES: &str = "`quorate policy ls`, `quorate policy history`, `quorate plugin ls`";
const COUNCIL: &str = "`quorate bft status`, `quorate bft ls`";
const DEPLOYMENTS: &str = "`quorate agent deployments`, `quorate plugin ls`";

impl Command {
    fn rules(&self) -> Rules {
        use Scope::{Local, Request, Server, Stream};
        let namespaced = |scope, hint| Rules { scope, has_namespace: true, hint };
        let global = |scope, hint| Rules { scope, has_namespace: false, hint };
        let stream_if = |is_stream| if is_stream { Stream } else { Request };
        match self {
            Self::Task(_) => namespaced(Request, "`quorate task ls`"),
            Self::Session(cmd) => namespaced(
                stream_if(matches!(cmd, SessionCommand::Watch { range, .. } if !range.no_follow)),
                "`quorate session ls`, `quorate session get`",
            ),
            Self::Blob(_) => global(Request, "`quorate task ls`"),
            Self::Queue(_) => namespaced(Request, "`quorate queue ls`"),
            Self::Quota(_) => namespaced(Request, "`quorate quota ls`"),
            Self::Schedule(_) => namespaced(Request, "`quorate schedule ls`"),
            Self::Apply(_) | Self::Export(_) => namespaced(Request, "`quorate namespace ls`"),
            Self::Namespace(_) => global(Request, STATUS),
            Self::Secret(_) => namespaced(Request, "`quorate secret ls`"),
            Self::Call(CallArgs { deadline_ms, leader, .. }) => namespaced(
                stream_if(deadline_ms.is_some()),
                if leader.is_some() { SWARMS } else { AGENTS },
            ),
            Self::Bench(_) => namespaced(Stream, AGENTS),
            Self::Agent(AgentCommand::Deployment(cmd)) => {
                namespaced(stream_if(cmd.follows()), DEPLOYMENTS)
            }
            Self::Agent(AgentCommand::Apply { .. } | AgentCommand::Rollback { .. }) => {
                global(Request, AGENTS)
            }
            Self::Agent(AgentCommand::Proxy(_)) => namespaced(Stream, AGENTS),
            Self::Agent(_) => namespaced(Request, AGENTS),
            Self::Swarm(SwarmCommand::Broadcast(args)) => {
                namespaced(stream_if(args.deadline_ms.is_some()), SWARMS)
            }
            Self::Swarm(SwarmCommand::Leader { watch: true, .. }) => namespaced(Stream, SWARMS),
            Self::Swarm(_) => namespaced(Request, SWARMS),
            Self::Gossip(cmd) => namespaced(
                stream_if(matches!(cmd, GossipCommand::Watch { .. })),
                "`quorate gossip ls`",
            ),
            Self::Kv(cmd) => {
                let holds =
                    matches!(cmd, KvCommand::Lease(LeaseCommand::KeepAlive { once: false, .. }));
                let scope = stream_if(holds || matches!(cmd, KvCommand::Watch { .. }));
                namespaced(scope, "`quorate kv ls`, `quorate kv lease ls`")
            }
            Self::Lock(args) => {
                let lists = matches!(args.subcommand, Some(LockCommand::Ls));
                namespaced(stream_if(!lists), "`quorate lock ls`")
            }
            Self::Elect(args) => {
                let lists = matches!(args.subcommand, Some(ElectCommand::Ls));
                namespaced(stream_if(!lists), "`quorate elect ls`")
            }
            Self::Events(_) | Self::Mcp => namespaced(Stream, STATUS),
            Self::Policy(_) => global(Request, POLICIES),
            Self::Plugin(
                PluginCommand::New(_)
                | PluginCommand::Build(_)
                | PluginCommand::Test(_)
                | PluginCommand::Check(_)
                | PluginCommand::Run(_)
                | PluginCommand::Bench(_)
                | PluginCommand::Sign(_)
                | PluginCommand::Inspect(_),
            ) => global(Local, "`quorate plugin ls`"),
            Self::Plugin(_) => global(Request, "`quorate plugin ls`"),
            Self::Bft(
                BftCommand::Key { .. } | BftCommand::Init { .. } | BftCommand::Verify { .. },
            ) => global(Local, COUNCIL),
            Self::Bft(BftCommand::Watch { .. }) => global(Stream, COUNCIL),
            Self::Bft(_) | Self::Decide(_) => global(Request, COUNCIL),
            Self::Token(TokenCommand::Create(_) | TokenCommand::Ls) => {
                namespaced(Request, "`quorate token ls`")
            }
            Self::Token(_) => global(Request, "`quorate token ls`"),
            Self::Context(_) => global(Local, "`quorate context ls`"),
            Self::Cluster(ClusterCommand::Invite(args)) if args.subcommand.is_none() => {
                namespaced(Request, "`quorate cluster invite ls`")
            }
            Self::Member(MemberCommand::Restrict { .. })
            | Self::Cluster(ClusterCommand::Member(MemberCommand::Restrict { .. })) => {
                namespaced(Request, "`quorate member ls`")
            }
            Self::Cluster(ClusterCommand::Invite(_)) => {
                global(Request, "`quorate cluster invite ls`")
            }
            Self::Cluster(ClusterCommand::Secret(_)) => {
                global(Request, "`quorate cluster secret status`")
            }
            Self::Cluster(ClusterCommand::Events { .. }) => global(Stream, STATUS),
            Self::Node(NodeCommand::Run(_) | NodeCommand::Start(_))
            | Self::Dev(_)
            | Self::Demo(_) => global(Server, STATUS),
            Self::Node(NodeCommand::Drain(_)) => global(Request, STATUS),
            Self::Cluster(ClusterCommand::Restore(_) | ClusterCommand::Recover(_))
            | Self::Node(_)
            | Self::Completion(_)
            | Self::Man(_)
            | Self::Sim(_)
            | Self::Storage(_) => global(Local, STATUS),
            Self::Cluster(_) | Self::Doctor | Self::Member(_) | Self::Audit(_) => {
                global(Request, STATUS)
            }
        }
    }

    pub(crate) fn scope(&self) -> Scope {
        self.rules().scope
    }

    pub(crate) fn list_hint(&self) -> &'static str {
        self.rules().hint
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
        let global = if matches!(self.command, Command::Policy(_)) {
            "only --for-namespace scopes a policy"
        } else {
            "this command has no namespace"
        };
        [
            ("namespace", self.command.rules().has_namespace, global),
            ("url", takes_cluster, offline),
            ("token", takes_cluster, offline),
            ("token_file", takes_cluster, offline),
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
