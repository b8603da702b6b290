//! Command implementations. Commands that talk to a running cluster are methods of [`Session`].

mod agent;
mod audit;
mod bench;
mod bft;
mod blob;
mod call;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod demo;
pub(crate) mod dev;
mod doctor;
mod events;
mod gossip;
mod kv;
pub(crate) mod manual;
mod mcp;
mod namespace;
pub(crate) mod node;
pub(crate) mod plugin;
mod policy;
mod queue;
mod quota;
mod schedule;
mod secret;
mod session;
mod setup;
pub(crate) mod sim;
pub(crate) mod storage;
mod swarm;
mod task;
mod token;
mod upload;
mod wait_hint;

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::{Client, ClientError};
use quorate_types::Time;
use quorate_types::http::{DEADLINE_MS_MAX, capability_warning};
use quorate_types::service::Consistency;

pub(crate) use self::upload::upload;
use crate::args::run::NodeCommand;
use crate::args::{AuditCommand, Cli, Command, Global};
use crate::context::Context;
use crate::exit::{Exit, classify, fatal};
use crate::launch::Launch;
use crate::output::{Output, quote, warn};
use crate::{deadline, input};

/// The timeout of each request if `--timeout` is not given.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a finished command still gives its context to learn the members' addresses.
const LEARN_GRACE: Duration = Duration::from_millis(250);

struct Session<'a> {
    client: Client,
    output: Output,
    global: &'a Global,
    launch: &'a Launch,
}

/// Runs a command that needs a cluster.
pub(crate) fn run(cli: &Cli, launch: &Launch, output: Output) -> anyhow::Result<()> {
    // One thread cannot generate enough load for a cluster.
    let mut builder = if matches!(cli.command, Command::Bench(_)) {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = builder.enable_all().build().context("cannot start the async runtime")?;
    let context = resolve_context(&cli.global)?;
    let client = context.client(timeout(&cli.global))?;
    let session = Session { client: client.clone(), output, global: &cli.global, launch };
    let result = runtime.block_on(async {
        let learning = tokio::spawn(context.learn(client));
        deadline::bound(session.run(&cli.command)).await?;
        // The addresses only help later commands, so an error is ignored.
        tokio::time::timeout(LEARN_GRACE, learning).await.ok();
        anyhow::Ok(())
    });
    // Do not wait for a name lookup that has outlived its request.
    runtime.shutdown_background();
    result
}

/// Creates a client from the flags, the environment and the context file.
pub(crate) fn client(global: &Global) -> anyhow::Result<Client> {
    Ok(resolve_context(global)?.client(timeout(global))?)
}

fn resolve_context(global: &Global) -> anyhow::Result<Context> {
    Context::find(global)
}

/// The timeout of one request.
fn timeout(global: &Global) -> Duration {
    global.timeout.unwrap_or(REQUEST_TIMEOUT).min(Duration::from_millis(DEADLINE_MS_MAX))
}

impl Session<'_> {
    async fn run(&self, command: &Command) -> anyhow::Result<()> {
        match command {
            Command::Task(cmd) => self.task(cmd).await,
            Command::Session(cmd) => self.session(cmd).await,
            Command::Queue(cmd) => self.queue(cmd).await,
            Command::Quota(cmd) => self.quota(cmd).await,
            Command::Schedule(cmd) => self.schedule(cmd).await,
            Command::Apply(args) => self.apply_setup(args).await,
            Command::Export(args) => self.export_setup(args).await,
            Command::Namespace(cmd) => self.namespace(cmd).await,
            Command::Secret(cmd) => self.secret(cmd).await,
            Command::Blob(cmd) => self.blob(cmd).await,
            Command::Call(args) if args.agent.is_some() || args.leader.is_some() => {
                self.call_one(args).await
            }
            Command::Call(args) => self.call(args).await,
            Command::Swarm(cmd) => self.swarm(cmd).await,
            Command::Kv(cmd) => self.kv(cmd).await,
            Command::Gossip(cmd) => self.gossip(cmd).await,
            Command::Lock(args) => self.lock(args).await,
            Command::Elect(args) => self.elect(args).await,
            Command::Agent(cmd) => self.agent(cmd).await,
            Command::Policy(cmd) => self.policy(cmd).await,
            Command::Cluster(cmd) => self.cluster(cmd).await,
            Command::Doctor => self.doctor().await,
            Command::Member(cmd) => self.member(cmd).await,
            Command::Events(args) => self.events(args).await,
            Command::Decide(args) => self.decide(args).await,
            Command::Bft(cmd) => self.bft(cmd).await,
            Command::Audit(AuditCommand::Ls { limit }) => self.audit(*limit).await,
            Command::Bench(cmd) => self.bench(cmd).await,
            Command::Mcp => self.mcp().await,
            Command::Token(cmd) => self.token(cmd).await,
            Command::Node(NodeCommand::Drain(args)) => self.drain(args).await,
            Command::Node(_)
            | Command::Context(_)
            | Command::Dev(_)
            | Command::Demo(_)
            | Command::Sim(_)
            | Command::Completion(_)
            | Command::Man(_)
            | Command::Plugin(_)
            | Command::Storage(_) => {
                unreachable!("these commands are dispatched without a session")
            }
        }
    }

    /// The flag that makes a suggested command use the same namespace.
    fn namespace_flag(&self) -> String {
        self.global.given_namespace().map_or(String::new(), |name| format!(" -n {}", quote(name)))
    }

    /// Fails if something that was named by its id is outside the given namespace.
    fn check_namespace(&self, id: impl std::fmt::Display, actual: &str) -> anyhow::Result<()> {
        let Some(given) = self.global.given_namespace().filter(|given| *given != actual) else {
            return Ok(());
        };

        let message = format!("{id} is in namespace `{actual}`, not `{given}`");
        Err(fatal(Exit::NotFound, message, format!("pass -n {}", quote(actual))))
    }
}

/// Accepts the result of reading the state before a change, which only serves to describe that
/// change. The command goes on after a refusal, but does not wait twice for an unavailable cluster.
fn prior_state<T>(read: Result<T, ClientError>) -> anyhow::Result<Result<T, Exit>> {
    let error = match read {
        Ok(state) => return Ok(Ok(state)),
        Err(error) => anyhow::Error::from(error),
    };
    let (exit, _next) = classify(&error);
    if exit == Exit::NoQuorum { Err(error) } else { Ok(Err(exit)) }
}

/// Warns of the capabilities in a file. Those in flags get the warnings of their type.
fn warn_of_capabilities(capabilities: &[String]) {
    capabilities.iter().filter_map(|name| capability_warning(name)).for_each(warn);
}

/// This machine's wall-clock time.
fn now() -> Time {
    Time::ZERO + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Formats a wall-clock time in RFC 3339, with milliseconds.
fn time_text(time: Time) -> String {
    let micros = i64::try_from(time.0).ok();
    let timestamp = micros.and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    timestamp.map_or_else(|| time.to_string(), |timestamp| format!("{timestamp:.3}"))
}

const fn consistency(stale: bool) -> Consistency {
    if stale { Consistency::Stale } else { Consistency::Linearizable }
}

/// The bytes given by `--input` or `--file`, or none if both are absent.
fn content(text: Option<&str>, file: Option<&Path>) -> anyhow::Result<Bytes> {
    match (text, file) {
        (Some(text), _) => {
            check_is_no_source(text)?;
            Ok(Bytes::copy_from_slice(text.as_bytes()))
        }
        (None, Some(path)) => input::bytes(path).map(Bytes::from),
        // Standard input may belong to a `while read` loop around this command, so it stays unread.
        (None, None) if input::stdin_is_redirected() => Err(fatal(
            Exit::Usage,
            "standard input is a pipe or a file, but no flag says whether to send it",
            "pass `-f -` to send it, or `-i ''` to send nothing",
        )),
        (None, None) => Ok(Bytes::new()),
    }
}

/// Refuses text that other tools, such as curl, take as the source of the data.
fn check_is_no_source(text: &str) -> anyhow::Result<()> {
    let path = text.strip_prefix('@').filter(|path| Path::new(path).is_file());
    let (source, flag) = match path {
        Some(path) => ("a file", quote(path)),
        None if matches!(text, "-" | "@-") => ("standard input", "-".to_owned()),
        None => return Ok(()),
    };

    let message = format!("`{text}` may be the text itself, or stand for {source}");
    let next = format!("to read {source}, pass `-f {flag}`; to send that text, pipe it to `-f -`");
    Err(fatal(Exit::Usage, message, next))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}
