//! The directory of `quorate node start`.
//!
//! | File | Content |
//! |---|---|
//! | `node.toml` | The config. It is written last, so the node is a member exactly if it exists. |
//! | `key`, `secret` | The node's key and, on a server, the cluster secret. |
//! | `data.keyring` | On a server that has seen a rotation, all of its cluster secrets. |
//! | `credentials` | On a worker, what the servers issue in place of the secret. |
//! | `ca.pem`, `admin-token` | Copies for clients, which are derived from the secret. |
//! | `joining` | Marks an unfinished join, so that the directory does not start a new cluster. |
//! | `first` | Until the node is a member, the peer id of the node that it lets create the cluster. |
//! | `started` | Marks that `data` has existed, so that its loss does not start a new cluster. |
//!
//! Every file is replaced atomically, and the cluster gives the same key the same answer again, so
//! an interrupted start can be repeated.

mod rejoin;
mod settings;

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_types::address::Address;
use quorate_types::cbor;
use quorate_types::join::JoinToken;
use quorate_types::member::NodeRole;
use quorate_types::service::BorrowedFuture;

pub(crate) use self::settings::join_offer;
use self::settings::{SharedSettings, config_text};
use crate::config::{ConfigError, MemberSection, NodeConfig};
use crate::credentials::{ClusterSecret, Credentials};
use crate::disaster_recovery::unfinished;
use crate::error::StartError;
use crate::network::{
    CheckInError, JoinCredential, JoinError, WaitingNode, Welcome, check_in, join,
};
use crate::secrets::{new_key, read_key};
use crate::toml_file::Override;
use crate::{machine, sync_name};

const PEER_PORT: u16 = 7401;
const API_PORT: u16 = 7400;
const JOINING: &str = "joining";
const FIRST: &str = "first";
const STARTED: &str = "started";
pub(crate) const PRIVATE: u32 = 0o600;
pub(crate) const PUBLIC: u32 = 0o644;

/// A failure to set up a node's directory.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The config, or a flag or variable, is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file or an address is unusable.
    #[error(transparent)]
    Start(Box<StartError>),
    /// The cluster did not admit the node.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// No server confirmed the worker.
    #[error(transparent)]
    CheckIn(#[from] CheckInError),
}

impl From<StartError> for SetupError {
    fn from(error: StartError) -> Self {
        Self::Start(Box::new(error))
    }
}

fn refuse<T>(reason: String) -> Result<T, SetupError> {
    Err(StartError::Setup(reason).into())
}

/// A node's directory, with the flags and variables of this start.
#[derive(Debug)]
pub struct NodeDirectory {
    dir: PathBuf,
    overrides: Vec<Override>,
}

impl NodeDirectory {
    /// Describes the directory at the absolute path `dir`, without touching it.
    pub const fn new(dir: PathBuf, overrides: Vec<Override>) -> Self {
        Self { dir, overrides }
    }

    /// Returns the path of the config file.
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    fn given(&self, table: &str, key: &str) -> Option<&str> {
        let given = self.overrides.iter().rfind(|it| it.table == table && it.key == key);
        given.map(|given| given.value.as_str())
    }

    /// Whether the operator supplies the cluster secret.
    pub fn has_shared_secret(&self) -> bool {
        self.given("cluster", "secret_file").is_some()
    }

    /// Returns the node's config, or `None` if the node has not created or joined a cluster yet.
    pub fn config(&self) -> Result<Option<NodeConfig>, SetupError> {
        if self.config_file().exists() { self.read().map(Some) } else { Ok(None) }
    }

    fn read(&self) -> Result<NodeConfig, SetupError> {
        // The first start fixed the cluster's identity and the role, and chose the ports for port 0.
        let is_fixed = |it: &Override| {
            matches!((it.table, it.key), ("cluster", "id" | "shards") | ("node", "role"))
        };
        let (fixed, mut overrides): (Vec<_>, Vec<_>) =
            self.overrides.iter().cloned().partition(is_fixed);
        overrides.retain(|it| !(it.key == "listen" && it.value.trim().ends_with(":0")));
        let mut config = NodeConfig::read_with(&self.config_file(), &overrides)?;
        for Override { source, key, value, .. } in fixed {
            let (fixed, value) = match key {
                "id" => (config.cluster.id.clone(), value),
                "shards" => (config.cluster.shards.to_string(), value),
                _ => (config.node.role.to_string(), value.to_lowercase()),
            };
            if value.trim() != fixed {
                return refuse(format!(
                    "{source} is {value}, but it was fixed at {fixed} by the first start"
                ));
            }
        }

        // A mount point outlives its content. The node's start reports an interrupted operation.
        let data = &config.node.data_dir;
        let is_lost = !data.join("identity").exists() && unfinished(data).is_none();
        if !config.is_worker() && self.has_started() && is_lost {
            return refuse(format!(
                "the data directory {} is missing or empty. Put the data back, restore a backup, or \
                 remove this member from the cluster and join again with an empty --dir",
                config.node.data_dir.display()
            ));
        }
        config.advertise(advertised(&config));
        Ok(config)
    }

    /// Returns the config of a new node, as the only member. Writes nothing.
    ///
    /// `choose_port` replaces a peer port of 0. Nothing listens there until the node has joined, so
    /// the system could give one of its own ports to another socket meanwhile.
    pub fn draft(
        &self,
        name: Option<&str>,
        choose_port: impl FnOnce(IpAddr) -> io::Result<u16>,
    ) -> Result<NodeConfig, SetupError> {
        let advertise = self.given("node", "advertise");
        let advertise = advertise.and_then(|text| Address::parse_or_port(text, PEER_PORT).ok());
        let port = advertise.as_ref().map_or(PEER_PORT, Address::port);
        let is_v6 = advertise.and_then(|it| it.socket_addr()).is_some_and(|it| it.is_ipv6());
        let any = if is_v6 { "[::]" } else { "0.0.0.0" };
        let text = format!(
            "cluster = {{ id = 'new', voters = 3, secret_file = 'secret' }}\n\
             node = {{ id = 1, data_dir = 'data', key_file = 'key', listen = '{any}:{port}' }}\n\
             api = {{ listen = '{any}:{API_PORT}', tls = true }}\n\
             member = [{{ id = 1, name = '', peer = '', address = 'localhost:{port}' }}]"
        );
        // The invitation decides the role.
        let overrides: Vec<_> =
            self.overrides.iter().filter(|it| it.key != "role").cloned().collect();
        let mut config = NodeConfig::from_text(&self.config_file(), &text, &overrides)?;
        if config.node.data_dir.join("identity").exists() {
            let (data, file) = (config.node.data_dir.display(), self.config_file());
            return refuse(format!(
                "{data} holds a node's data, but {} is missing",
                file.display()
            ));
        }

        // A port that is in use must not cost an invitation.
        let listen = config.node.listen;
        let port = if listen.port() == 0 { choose_port(listen.ip()) } else { Ok(listen.port()) };
        let bound = port.and_then(|port| {
            config.node.listen.set_port(port);
            TcpListener::bind(config.node.listen).map(drop)
        });
        if let Err(error) = bound {
            return refuse(format!("cannot listen on {listen}: {error}; pass another --listen"));
        }

        let address = advertised(&config);
        let is_detected = config.node.advertise.is_none() && listen.ip().is_unspecified();
        let name = name.map_or_else(|| default_name(&address, is_detected), str::to_owned);
        config.node.advertise = config.node.advertise.map(|_given| address.clone());
        config.members = vec![MemberSection { id: 1, name, peer: String::new(), address }];
        Ok(config)
    }

    /// Writes the files of a new cluster's first node, and returns its config.
    pub fn create(&self, draft: &NodeConfig) -> Result<NodeConfig, SetupError> {
        if self.dir.join(JOINING).exists() {
            return refuse(format!(
                "a join of {} is unfinished; repeat it with --join, or use an empty --dir to create \
                 a new cluster",
                self.dir.display()
            ));
        }
        self.refuse_worker_role()?;
        let stored = self.dir.join("secret");
        let secret = match self.shared_secret(draft)? {
            Some(secret) => secret,
            // The operator may have put back the only copy, to restore a cluster.
            None if stored.exists() => ClusterSecret::read(&stored)?,
            None => self.write_secret(ClusterSecret::generate())?,
        };
        let mut config = draft.clone();
        if self.given("cluster", "id").is_none() {
            config.cluster.id = secret.cluster_id();
        }
        let peer = quorate_transport::peer_id_of(&*self.key(draft)?);
        config.members.iter_mut().for_each(|own| own.peer.clone_from(&peer));
        self.commit(&config)
    }

    /// Tells other new nodes with the shared secret that this one has no cluster, until the result
    /// is closed. Call it on a tokio runtime.
    pub fn wait_for_cluster(&self, draft: &NodeConfig) -> Result<WaitingNode, SetupError> {
        self.refuse_worker_role()?;
        let Some(secret) = self.shared_secret(draft)? else {
            return refuse("only nodes with --secret-file can agree on a new cluster".to_owned());
        };

        let key = self.key(draft)?;
        Ok(WaitingNode::listen(draft, key, secret.join_secret(), self.dir.join(FIRST))?)
    }

    fn refuse_worker_role(&self) -> Result<(), SetupError> {
        if self.given("node", "role").is_some_and(|role| role.trim().eq_ignore_ascii_case("worker"))
        {
            let next = "pass --join with a token from `quorate cluster invite --role worker`";
            return refuse(format!("only an invitation makes a node a worker; {next}"));
        }
        Ok(())
    }

    /// Joins a cluster by invitation, or without one through the seeds and the shared secret.
    /// Returns the node's config.
    pub fn join<'a>(
        &'a self,
        draft: &'a NodeConfig,
        token: Option<JoinToken>,
        timeout: Duration,
    ) -> BorrowedFuture<'a, Result<NodeConfig, SetupError>> {
        Box::pin(async move {
            let (marker, is_new) = (self.dir.join(JOINING), !draft.node.key_file.exists());
            let credential = match (token, self.shared_secret(draft)?) {
                (Some(token), None) => {
                    write(&marker, "", PUBLIC)?;
                    JoinCredential::Invitation(token)
                }
                (None, Some(secret)) => {
                    self.refuse_worker_role()?;
                    let seeds = draft.discovery.seeds.clone();
                    JoinCredential::Shared { secret: secret.join_secret(), seeds }
                }
                _ => return refuse("pass either a join token or --secret-file".to_owned()),
            };
            let (key, own) = (self.key(draft)?, draft.own_member());
            match join(&credential, &key, &own.name, &own.address, timeout).await {
                Ok(welcome) => {
                    let config = self.adopt(draft, welcome)?;
                    if config.is_worker() {
                        check_in(&config, timeout).await?;
                    }
                    self.commit(&config)
                }
                Err(error) => {
                    // The cluster cannot know a new key that it has refused.
                    if is_new && matches!(error, JoinError::Refused(_)) {
                        fs::remove_file(&draft.node.key_file).and(fs::remove_file(marker)).ok();
                    }
                    Err(error.into())
                }
            }
        })
    }

    /// Returns the config that a welcome describes, and writes a server's secrets.
    fn adopt(&self, draft: &NodeConfig, welcome: Welcome) -> Result<NodeConfig, SetupError> {
        let malformed = |cause: String| StartError::Setup(format!("invalid join reply: {cause}"));
        let settings: SharedSettings = cbor::decode(&welcome.settings, welcome.settings.len())
            .map_err(|_shows_input| malformed("unreadable settings".to_owned()))?;
        let mut config = draft.clone();
        (config.cluster.id, config.cluster.shards) = (welcome.cluster, welcome.shards);
        (config.node.id, config.node.join) = (welcome.node.0, true);
        (config.raft.profile, config.cluster.voters) = (settings.profile, settings.voters);
        (config.node.role, config.plugins.unsigned) = (welcome.role, settings.unsigned);
        if let Some(millis) = settings.remove_worker_after_ms {
            config.cluster.remove_worker_after_ms = millis;
        }
        if let Some(limits) = settings.task_limits {
            config.cluster.open_tasks_max = limits.open_max;
            config.cluster.open_tasks_bytes = limits.open_bytes_max;
        }
        if let Some(limits) = settings.completed_tasks_bytes.zip(settings.archived_tasks_max) {
            (config.cluster.completed_tasks_bytes, config.cluster.archived_tasks_max) = limits;
        }
        config.members.clear();
        for member in welcome.members {
            let address = member.address.parse::<Address>();
            let address = address.map_err(|error| malformed(error.to_string()))?;
            let (id, name, peer) = (member.id.0, member.name, member.peer);
            config.members.push(MemberSection { id, name, peer, address });
        }
        if welcome.role == NodeRole::Worker {
            config.cluster.secret_file = None;
            config.api.credentials_file = Some(self.dir.join("credentials"));
            return Ok(config);
        }
        if !self.has_shared_secret() {
            // A cluster without a secret derives its CA from its token, if that is long enough.
            let text = settings.secret.as_ref().or(settings.token.as_ref());
            let secret = text.and_then(|text| ClusterSecret::new(text));
            self.write_secret(secret.unwrap_or_else(ClusterSecret::generate))?;
        }
        if let Some(token) = settings.token.filter(|_| config.api.token_file.is_none()) {
            write(config.api.token_file.insert(self.dir.join("token")), &token, PRIVATE)?;
        }
        Ok(config)
    }

    fn commit(&self, config: &NodeConfig) -> Result<NodeConfig, SetupError> {
        write(&self.config_file(), &config_text(config, &self.dir), PUBLIC)?;
        fs::remove_file(self.dir.join(JOINING)).ok();
        fs::remove_file(self.dir.join(FIRST)).ok();
        self.read()
    }

    fn shared_secret(&self, draft: &NodeConfig) -> Result<Option<ClusterSecret>, StartError> {
        if self.has_shared_secret() { ClusterSecret::of(draft) } else { Ok(None) }
    }

    fn write_secret(&self, secret: ClusterSecret) -> Result<ClusterSecret, StartError> {
        write(&self.dir.join("secret"), secret.text(), PRIVATE).map(|()| secret)
    }

    fn key(&self, draft: &NodeConfig) -> Result<zeroize::Zeroizing<[u8; 32]>, StartError> {
        if !draft.node.key_file.exists() {
            write(&draft.node.key_file, &new_key(), PRIVATE)?;
        }
        read_key(&draft.node.key_file)
    }

    /// Writes `ca.pem`, and `admin-token` unless the node joined by invitation and has seen no
    /// rotation. After one, the first node may be gone, and the operator may have lost the token.
    pub fn export(&self, config: &NodeConfig, credentials: &Credentials) -> Result<(), StartError> {
        if let Some(pem) = credentials.ca_pem() {
            write(&self.dir.join("ca.pem"), &pem, PUBLIC)?;
        }
        if let Some(token) = &credentials.token
            && (!config.node.join || self.has_shared_secret() || credentials.has_rotated())
        {
            write(&self.dir.join("admin-token"), token, PRIVATE)?;
        }
        Ok(())
    }

    /// Whether the node has started from this directory before.
    pub fn has_started(&self) -> bool {
        self.dir.join(STARTED).exists()
    }

    /// Records that the node has started from this directory.
    pub fn mark_started(&self) -> Result<(), StartError> {
        write(&self.dir.join(STARTED), "", PUBLIC)
    }
}

/// Returns the address at which peers reach the node: as configured, or else as detected.
fn advertised(config: &NodeConfig) -> Address {
    let listen = config.node.listen;
    match &config.node.advertise {
        Some(address) if address.port() == 0 => address.with_port(listen.port()),
        Some(address) => address.clone(),
        None if !listen.ip().is_unspecified() => listen.into(),
        None => {
            let ip = machine::address().unwrap_or_else(|| {
                tracing::warn!("this machine has only loopback addresses; pass --advertise");
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            });
            SocketAddr::new(ip, listen.port()).into()
        }
    }
}

fn default_name(address: &Address, is_detected: bool) -> String {
    let host = machine::host_name().filter(|_| is_detected).unwrap_or_else(|| address.host());
    let is_ip = host.parse::<IpAddr>().is_ok();
    let name = host.split('.').next().filter(|_| !is_ip).unwrap_or(&host);
    if address.port() == PEER_PORT { name.to_owned() } else { format!("{name}-{}", address.port()) }
}

/// Durably replaces a file, unless it already has this text.
pub(crate) fn write(file: &Path, text: &str, mode: u32) -> Result<(), StartError> {
    let line = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let text = zeroize::Zeroizing::new(format!("{text}{line}"));
    let replace = || -> io::Result<()> {
        if fs::read(file).is_ok_and(|old| old == text.as_bytes()) {
            return Ok(());
        }
        if let Some(dir) = file.parent().filter(|dir| !dir.is_dir()) {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            sync_name(dir)?;
        }
        let temporary = file.with_added_extension("new");
        fs::remove_file(&temporary).ok();
        let mut new =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        fs::rename(&temporary, file)?;
        sync_name(file)
    };
    replace().map_err(|error| StartError::File { file: file.to_owned(), reason: error.to_string() })
}
