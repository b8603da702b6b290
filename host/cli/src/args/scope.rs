//! The rules of each command: the global flags that apply to it, and what its errors suggest.

use std::time::Duration;

use super::access::{ContextCommand, TokenCommand};
use super::bft::BftCommand;
use super::blob::BlobCommand;
use super::cluster::{ClusterCommand, InviteArgs, InviteCommand, MemberCommand};
use super::deploy::{RollbackArgs, UpgradeArgs};
use super::gossip::GossipCommand;
use super::kv::{ElectCommand, KvCommand, LeaseCommand, LockCommand};
use super::plugin::PluginCommand;
use super::policy::{ApplyArgs, PolicyCommand};
use super::run::NodeCommand;
use super::session::SessionCommand;
use super::swarm::SwarmCommand;
use super::{AgentCommand, CallArgs, Cli, Command};
use crate::exit::{Exit, fatal};
use crate::output::quote;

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

/// How a command relates to a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// Keeps to the namespace of the flag or the variable.
    Namespace,
    /// Gives or changes something in all namespaces, unless the flag narrows it. The variable may
    /// have been set for other commands, so it is refused.
    AllUnlessNamed,
    /// Gives or changes something in all namespaces. The flag and the variable are refused.
    AllNamespaces,
    /// Concerns the cluster or this machine. The flag is refused, and the variable is ignored.
    NoNamespace,
}

struct Rules {
    scope: Scope,
    reach: Reach,
    /// The commands to suggest after a not-found or conflict error.
    hint: &'static str,
}

const STATUS: &str = "`quorate cluster status`";
const AGENTS: &str = "`quorate agent ls`";
const SWARMS: &str = "`quorate swarm ls`, `quorate agent ls`";
const POLICIES: &str = "`quorate policy ls`, `quorate policy history`, `quorate plugin ls`";
const COUNCIL: &str = "`quorate bft status`, `quorate bft ls`";
const TOKENS: &str = "`quorate token ls`";
const DEPLOYMENTS: &str = "`quorate agent deployments`, `quorate plugin ls`";

fn policy_reach(cmd: &PolicyCommand) -> Reach {
    match cmd {
        PolicyCommand::Apply(ApplyArgs { slot, .. })
        | PolicyCommand::Promote(slot)
        | PolicyCommand::Rollback(slot)
        | PolicyCommand::Rm(slot) => {
            if slot.has_namespace() {
                Reach::Namespace
            } else {
                Reach::AllUnlessNamed
            }
        }
        PolicyCommand::Ls { .. }
        | PolicyCommand::History(_)
        | PolicyCommand::Diff(_)
        | PolicyCommand::Explain { .. }
        | PolicyCommand::Replay(_) => Reach::Namespace,
    }
}

fn invite_reach(args: &InviteArgs) -> Reach {
    match args.subcommand {
        Some(InviteCommand::Ls) => Reach::NoNamespace,
        None if args.is_restricted() => Reach::AllUnlessNamed,
        Some(InviteCommand::Revoke { .. }) | None => Reach::AllNamespaces,
    }
}

impl Command {
    fn rules(&self) -> Rules {
        use Scope::{Local, Request, Server, Stream};
        let namespaced = |scope, hint| Rules { scope, reach: Reach::Namespace, hint };
        let global = |scope, hint| Rules { scope, reach: Reach::NoNamespace, hint };
        let request = |reach, hint| Rules { scope: Request, reach, hint };
        let stream_if = |is_stream| if is_stream { Stream } else { Request };
        match self {
            Self::Task(_) => namespaced(Request, "`quorate task ls`"),
            Self::Session(cmd) => namespaced(
                stream_if(matches!(cmd, SessionCommand::Watch { range, .. } if !range.no_follow)),
                "`quorate session ls`, `quorate session get`",
            ),
            Self::Blob(BlobCommand::Put { .. }) => namespaced(Request, "`quorate task ls`"),
            Self::Blob(BlobCommand::Get { .. }) => global(Request, "`quorate task ls`"),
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
            Self::Agent(
                AgentCommand::Apply(UpgradeArgs { all_namespaces: true, .. })
                | AgentCommand::Rollback(RollbackArgs { all_namespaces: true, .. }),
            ) => global(Request, AGENTS),
            Self::Agent(AgentCommand::Rollback(_) | AgentCommand::InstallRunner(_)) => {
                namespaced(Request, DEPLOYMENTS)
            }
            Self::Agent(AgentCommand::Proxy(_)) => namespaced(Stream, AGENTS),
            Self::Agent(
                AgentCommand::Ls { .. }
                | AgentCommand::Get { .. }
                | AgentCommand::Promote { .. }
                | AgentCommand::Apply(_)
                | AgentCommand::Rm { .. },
            ) => namespaced(Request, AGENTS),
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
            Self::Policy(cmd) => request(policy_reach(cmd), POLICIES),
            Self::Plugin(
                PluginCommand::New(_)
                | PluginCommand::Build(_)
                | PluginCommand::Test(_)
                | PluginCommand::Check(_)
                | PluginCommand::Run(_)
                | PluginCommand::Interpret(_)
                | PluginCommand::Bench(_)
                | PluginCommand::Sign(_)
                | PluginCommand::Inspect(_),
            ) => global(Local, "`quorate plugin ls`"),
            Self::Plugin(
                PluginCommand::Trust { .. }
                | PluginCommand::Distrust { .. }
                | PluginCommand::Push(_)
                | PluginCommand::Rm { .. },
            ) => request(Reach::AllNamespaces, "`quorate plugin ls`"),
            Self::Plugin(
                PluginCommand::Pull(_) | PluginCommand::Ls | PluginCommand::Publishers,
            ) => global(Request, "`quorate plugin ls`"),
            Self::Bft(
                BftCommand::Key { .. } | BftCommand::Init { .. } | BftCommand::Verify { .. },
            ) => global(Local, COUNCIL),
            Self::Bft(BftCommand::Watch { .. }) => global(Stream, COUNCIL),
            Self::Bft(BftCommand::Slot(_)) => request(Reach::AllNamespaces, COUNCIL),
            Self::Bft(
                BftCommand::Status
                | BftCommand::Ls { .. }
                | BftCommand::Get { .. }
                | BftCommand::Member(_),
            )
            | Self::Decide(_) => global(Request, COUNCIL),
            Self::Token(TokenCommand::Create(args)) if args.backup_only || args.metrics_only => {
                request(Reach::AllNamespaces, TOKENS)
            }
            Self::Token(TokenCommand::Create(_)) => request(Reach::AllUnlessNamed, TOKENS),
            Self::Token(TokenCommand::Ls) => namespaced(Request, TOKENS),
            Self::Token(TokenCommand::Revoke { .. }) => request(Reach::AllNamespaces, TOKENS),
            Self::Context(_) => global(Local, "`quorate context ls`"),
            Self::Cluster(ClusterCommand::Invite(args)) => {
                request(invite_reach(args), "`quorate cluster invite ls`")
            }
            Self::Member(cmd) | Self::Cluster(ClusterCommand::Member(cmd)) => match cmd {
                MemberCommand::Restrict { .. } => {
                    request(Reach::AllUnlessNamed, "`quorate member ls`")
                }
                MemberCommand::Add { .. } | MemberCommand::Replace { .. } => {
                    request(Reach::AllNamespaces, STATUS)
                }
                MemberCommand::Ls | MemberCommand::Remove { .. } => global(Request, STATUS),
            },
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
            Self::Cluster(
                ClusterCommand::Status
                | ClusterCommand::Backup(_)
                | ClusterCommand::Compact
                | ClusterCommand::Voters(_)
                | ClusterCommand::Leader(_)
                | ClusterCommand::FeatureLevel(_),
            )
            | Self::Doctor
            | Self::Audit(_) => global(Request, STATUS),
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

    /// Fails if the command would reach beyond the namespace that the user has given.
    pub(crate) fn check_reach(&self) -> anyhow::Result<()> {
        let Some(namespace) = self.global.given_namespace() else { return Ok(()) };
        let everywhere = "to act on all namespaces, put `QUORATE_NAMESPACE=` before the command";
        let beyond = format!(
            "QUORATE_NAMESPACE is `{namespace}`, but this command would reach all namespaces"
        );

        let (message, next) = match (self.command.rules().reach, self.global.is_flag("namespace")) {
            (Reach::Namespace, _) | (Reach::AllUnlessNamed, true) | (Reach::NoNamespace, false) => {
                return Ok(());
            }
            (Reach::AllNamespaces | Reach::NoNamespace, true) => (
                "this command cannot keep to a namespace".to_owned(),
                "remove --namespace".to_owned(),
            ),
            (Reach::AllNamespaces, false) => (beyond, everywhere.to_owned()),
            (Reach::AllUnlessNamed, false) => {
                (beyond, format!("to limit it, pass -n {}; {everywhere}", quote(namespace)))
            }
        };
        Err(fatal(Exit::Usage, message, next))
    }

    /// Explains each global flag that cannot affect this command. These are not errors, because an
    /// alias may pass the same flags to every command.
    pub(crate) fn unused_flags(&self) -> Vec<String> {
        let takes_cluster = self.command.uses_cluster()
            || matches!(self.command, Command::Context(ContextCommand::Add { .. }));
        let offline = "this command does not connect to a cluster";
        let flags = [
            ("url", takes_cluster),
            ("token", takes_cluster),
            ("token_file", takes_cluster),
            ("ca_cert", takes_cluster),
            ("context", self.command.uses_cluster()),
        ];

        flags
            .into_iter()
            .filter(|(flag, is_used)| !is_used && self.global.is_flag(flag))
            .map(|(flag, _is_used)| {
                format!("--{} has no effect: {offline}", flag.replace('_', "-"))
            })
            .collect()
    }
}
