//! `quorate node start`: creates a cluster, joins one, or restarts the node in a directory.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::absolute;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use quorate_node::toml_file::Override;
use quorate_node::{
    CheckInError, Credentials, JoinError, NodeConfig, NodeDirectory, SetupError, StartupState,
    check_in_by_token,
};
use quorate_types::join::JoinToken;
use quorate_types::parse;

use super::api::{self, ApiServer};
use super::{Prepared, Shutdown, confirm_worker, notify_status, or_stored_credentials};
use crate::args::node::NodeStartArgs;
use crate::args::strings::to_strings;
use crate::context::{Context, store};
use crate::exit::{Exit, fatal};

/// Time to join by invitation. It outlasts an election and a slow name lookup.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time of one attempt to join through the seeds. The first node then asks to create a cluster.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
/// A join that takes longer answers health checks, with a certificate that may be provisional.
const QUIET_JOIN: Duration = Duration::from_millis(500);

/// Turns the flags into overrides, which follow those of the environment.
fn overrides(args: &NodeStartArgs) -> anyhow::Result<Vec<Override>> {
    let secret_file = args.secret_file.as_deref().map(absolute).transpose()?;
    let remove_after = args.remove_worker_after.map(|it| format!("{}ms", it.as_millis()));
    let labels = (!args.labels.is_empty()).then(|| to_strings(&args.labels).join(","));
    let seeds = Some(to_strings(&args.seeds).join(",")).filter(|it| !it.is_empty());
    let flags = [
        ("--listen", "node", "listen", args.listen.as_ref().map(String::from)),
        ("--advertise", "node", "advertise", args.advertise.as_ref().map(String::from)),
        ("--label", "node", "labels", labels),
        ("--remove-worker-after", "cluster", "remove_worker_after_s", remove_after),
        ("--api-listen", "api", "listen", args.api_listen.as_ref().map(String::from)),
        ("--cluster", "cluster", "id", args.cluster.as_ref().map(String::from)),
        ("--shards", "cluster", "shards", args.shards.map(|shards| shards.to_string())),
        ("--voters", "cluster", "voters", args.voters.map(|voters| voters.to_string())),
        ("--secret-file", "cluster", "secret_file", secret_file.map(|it| it.display().to_string())),
        ("--seed", "discovery", "seeds", seeds),
        ("--mdns", "discovery", "mdns", args.mdns.then(|| "true".to_owned())),
    ];
    let mut overrides = quorate_node::environment_overrides();
    overrides.extend(flags.into_iter().filter_map(|(flag, table, key, value)| {
        Some(Override { source: flag.to_owned(), table, key, value: value? })
    }));
    Ok(overrides)
}

fn join_token(args: &NodeStartArgs) -> anyhow::Result<Option<JoinToken>> {
    let usage = |message: String| fatal(Exit::Usage, message, "quorate cluster invite");
    let text = match (&args.join, &args.join_file) {
        (None, None) => return Ok(None),
        (Some(text), None) => text.expose().to_owned(),
        (None, Some(file)) => parse::text(&crate::exit::read(file, "")?)?.into_owned(),
        (Some(_), Some(_)) => return Err(usage("pass --join or --join-file, not both".to_owned())),
    };
    text.parse::<JoinToken>().map(Some).map_err(|error| usage(error.to_string()))
}

pub(super) fn explain(error: SetupError) -> anyhow::Error {
    match &error {
        SetupError::Join(JoinError::Refused(_))
        | SetupError::CheckIn(CheckInError::Removed(_) | CheckInError::ServerRemoved(_)) => {
            fatal(Exit::Denied, error.to_string(), "")
        }
        SetupError::Join(_) | SetupError::CheckIn(CheckInError::NoAnswer(_)) => {
            fatal(Exit::NoQuorum, error.to_string(), "")
        }
        SetupError::Config(_) | SetupError::Start(_) | SetupError::CheckIn(_) => error.into(),
    }
}

/// Chooses a port that is free at this address too, and not only on the loopback interface.
fn free_port(ip: IpAddr) -> io::Result<u16> {
    loop {
        let port = crate::ports::free().map_err(io::Error::other)?.port();
        match TcpListener::bind((ip, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Ok(_) | Err(_) => return Ok(port),
        }
    }
}

/// Brings the directory to the point where the node can start. Returns `None` after a stop request.
pub(super) async fn prepare(
    args: &NodeStartArgs,
    shutdown: &mut Shutdown,
) -> anyhow::Result<Option<Prepared>> {
    let path = absolute(&args.dir).context("--dir is empty")?;
    let dir = NodeDirectory::new(path, overrides(args)?);
    let (config, listener) = if let Some(mut config) = dir.config().map_err(explain)? {
        check_restart(args, &config)?;
        let listener = api::bind(&mut config).await?;
        tokio::select! {
            config = resume(args, &dir, config) => (config?, listener),
            _reason = shutdown.next() => return Ok(None),
        }
    } else {
        let token = join_token(args)?;
        let mut draft = dir.draft(args.name.as_deref(), free_port).map_err(explain)?;
        check_first_start(args, &dir, &draft, token.is_some())?;
        let listener = api::bind(&mut draft).await?;
        let mut credentials = Credentials::provisional(&draft)?;
        // An unusable certificate must not cost an invitation.
        if let Some(certificates) = &mut credentials.certificates {
            let (_tls, pair) = api::load_tls(certificates)?;
            pair.check_expiry(SystemTime::now()).map_err(anyhow::Error::msg)?;
        }
        let startup = StartupState::default();
        startup.set("joining the cluster");
        let health = async {
            tokio::time::sleep(QUIET_JOIN).await;
            let socket = listener.try_clone()?;
            let _server = ApiServer::open(socket, &draft, credentials, startup.clone())?;
            anyhow::Ok(notify_status(&startup).await)
        };
        let config = tokio::select! {
            config = enter(args, &dir, &draft, token, &startup) => config.map_err(explain)?,
            Err(error) = health => return Err(error),
            reason = shutdown.next() => {
                tracing::info!(reason, "node stopped before it joined");
                return Ok(None);
            }
        };
        (config, listener)
    };
    config.check_initial_voters(&dir.config_file())?;
    let credentials = Credentials::read(&config)?;
    dir.export(&config, &credentials)?;
    if let Err(error) = save_context(&config, &credentials) {
        tracing::warn!(error = format!("{error:#}"), "cannot save a CLI context");
    }
    let token = join_token(args).ok().flatten();
    let leaves = super::leave::applies(args.leave_on_exit, &config);
    Ok(Some(Prepared { config, credentials, listener, dir: Some(dir), token, leaves }))
}

/// Returns the config of a restarting node. A worker joins again with the token if it was removed,
/// or if only the token's servers answer, as after a restore or a replacement of all servers.
async fn resume(
    args: &NodeStartArgs,
    dir: &NodeDirectory,
    config: NodeConfig,
) -> anyhow::Result<NodeConfig> {
    let mut confirmed = confirm_worker(&config).await;
    if let Err(CheckInError::NoAnswer(_)) = confirmed
        && let Ok(Some(token)) = join_token(args)
        && let Some(answer) = check_in_by_token(&config, &token, SEED_TIMEOUT).await
    {
        if answer.is_ok() {
            match dir.rejoin(&config, token, false, JOIN_TIMEOUT).await {
                // The worker's saved member list may still lead to a server.
                Err(SetupError::Join(error)) => {
                    tracing::warn!(%error, "cannot learn the current servers with the join token");
                }
                rejoined => return rejoined.map_err(explain),
            }
        }
        confirmed = answer;
    }
    if let Err(CheckInError::Removed(_)) = confirmed
        && let Some(token) = join_token(args)?
    {
        tracing::info!(node = %config.id(), "this worker was removed; joining again");
        return dir.rejoin(&config, token, true, JOIN_TIMEOUT).await.map_err(explain);
    }
    or_stored_credentials(&config, confirmed).map(|()| config)
}

/// A member needs no token, so one that is unreadable by now does not matter. A foreign one does.
fn check_restart(args: &NodeStartArgs, config: &NodeConfig) -> anyhow::Result<()> {
    if let Ok(Some(token)) = join_token(args)
        && token.cluster != config.cluster.id
    {
        let message = format!(
            "{} holds a node of cluster `{}`, but the join token is for cluster `{}`",
            args.dir.display(),
            config.cluster.id,
            token.cluster
        );
        return Err(fatal(Exit::Conflict, message, "use an empty --dir, or leave the token out"));
    }
    let name = &config.own_member().name;
    if args.name.as_deref().is_some_and(|given| given != name.as_str()) {
        tracing::warn!(name, "--name has no effect after the first start");
    }
    Ok(())
}

fn check_first_start(
    args: &NodeStartArgs,
    dir: &NodeDirectory,
    draft: &NodeConfig,
    has_token: bool,
) -> anyhow::Result<()> {
    let has_seeds = dir.has_shared_secret() && !draft.discovery.seeds.is_empty();
    let message = if has_token && (args.cluster.is_some() || args.shards.is_some()) {
        "--cluster and --shards describe a new cluster; a joining node learns them"
    } else if args.first.is_some() && !has_seeds {
        "--first needs --secret-file and --seed"
    } else if args.first.is_none() && !initial_nodes(args).is_empty() {
        "--initial-nodes needs --first"
    } else {
        return Ok(());
    };
    Err(fatal(Exit::Usage, message, "quorate node start --help"))
}

/// The names in `--initial-nodes`. An empty variable counts as unset.
fn initial_nodes(args: &NodeStartArgs) -> Vec<String> {
    args.initial_nodes.iter().filter(|name| !name.is_empty()).map(String::from).collect()
}

/// Joins a cluster or creates one, and returns the node's config.
async fn enter(
    args: &NodeStartArgs,
    dir: &NodeDirectory,
    draft: &NodeConfig,
    token: Option<JoinToken>,
    startup: &StartupState,
) -> Result<NodeConfig, SetupError> {
    if token.is_some() {
        return dir.join(draft, token, JOIN_TIMEOUT).await;
    }
    if !dir.has_shared_secret() || draft.discovery.seeds.is_empty() {
        return dir.create(draft);
    }

    let is_first = args.first.as_deref() == Some(draft.own_member().name.as_str());
    let initial = initial_nodes(args);

    let waiting = dir.wait_for_cluster(draft)?;
    let entered = loop {
        let mut cause = match dir.join(draft, None, SEED_TIMEOUT).await {
            Err(SetupError::Join(JoinError::NoAnswer(why) | JoinError::NotReady(why))) => why,
            done => break done,
        };
        if is_first {
            match waiting.ask_to_create(&initial).await {
                Ok(()) => break dir.create(draft),
                Err(why) => cause += &format!("; cannot create a cluster either: {why}"),
            }
        }
        tracing::info!(error = cause, "waiting to join the cluster");
        startup.set(format!("joining the cluster: {cause}"));
    };
    waiting.close().await;
    entered
}

/// Brings this machine's contexts for the cluster up to date with a rotation of its secret.
pub(super) fn update_contexts(credentials: &Credentials) -> anyhow::Result<()> {
    let (known, roots) = (credentials.known_roots(), credentials.ca_pem());
    if known.is_empty() {
        return Ok(());
    }
    store::update_all(|context| {
        if let Some(roots) = &roots {
            context.replace_roots(&known, roots);
        }
        if context.token.as_ref().is_some_and(|token| credentials.is_former_token(token)) {
            context.token.clone_from(&credentials.token);
        }
    })
}

fn save_context(config: &NodeConfig, credentials: &Credentials) -> anyhow::Result<()> {
    let Some(token) = &credentials.token else { return Ok(()) };
    let (mut ca, listen) = (credentials.ca_pem().unwrap_or_default(), config.api.listen);
    // During a rotation, the cluster's context may be ahead of this node, and must stay so.
    let is_ours = |context: &Context| {
        let token = context.token.as_deref().unwrap_or_default();
        let shares_ca = if ca.is_empty() { context.ca.is_none() } else { context.trusts_any(&ca) };
        shares_ca && (credentials.accepts(token) || credentials.is_former_token(token))
    };
    let saved = store::list()?.into_iter().find(is_ours).unwrap_or_default();
    let token = saved.token.as_ref().unwrap_or(token);
    ca = saved.ca.unwrap_or(ca);
    // The advertised name need not resolve on this machine.
    let local = format!("https://127.0.0.1:{}", listen.port());
    let local = (listen.ip().is_unspecified() && !ca.is_empty()).then_some(local);
    local
        .into_iter()
        .chain([config.api_url()])
        .try_for_each(|url| crate::context::save_started(&config.cluster.id, &url, token, &ca))
}
