//! Follows the log's record of the cluster secret's rotation.
//!
//! A server fetches the secrets that the record names, and a worker node asks for new credentials.
//! Each makes the change durable, then applies it to its API, and only then reports it. So once
//! every node reports a phase, none falls back to an earlier one, even after a crash.

mod retired;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use quorate_types::rotation::{SecretId, SecretReport};
use quorate_types::secret::SecretRequest;
use quorate_types::service::{BorrowedFuture, op};
use quorate_types::{GroupId, NodeService, Request};

pub(crate) use self::retired::FILE as RETIRED_FILE;
pub use self::retired::RetiredSecrets;
use crate::config::NodeConfig;
use crate::credentials::keyring::{Secrets, ServerKeyring};
use crate::credentials::worker::WorkerCredentials;
use crate::credentials::{CredentialSource, Credentials, secret_keys};
use crate::network::{Servers, fetch_secrets, renew_credentials};
use crate::node::{Node, NodeHandle};
use crate::secrets::read_key;

const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT_MS: u64 = 2_000;
/// The pause before a server asks again for earlier secrets that no other server had.
const EARLIER_SECRETS_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the node's API and its exported files use these credentials.
pub type ApplyCredentials<'a> = &'a (dyn Fn(Credentials) -> Result<(), String> + Sync);

impl Node {
    /// Keeps the node's credentials in step with the cluster's. `source` is that of the credentials
    /// with which the API has started. The future blocks for local files.
    pub fn follow_rotation<'a>(
        &'a self,
        config: &'a NodeConfig,
        source: CredentialSource,
        apply: ApplyCredentials<'a>,
    ) -> BorrowedFuture<'a, Infallible> {
        let (handle, keyring) = self.handle_and_keyring();
        let applied = (source, Vec::new());
        let (reported, asked) = Default::default();
        let retired = self.retired_secrets();
        let follower =
            Follower { config, handle, keyring, retired, apply, applied, reported, asked };
        Box::pin(async move {
            tokio::select! {
                never = follower.run() => never,
                never = retired.watch(config, handle) => never,
            }
        })
    }
}

struct Follower<'a> {
    config: &'a NodeConfig,
    handle: &'a NodeHandle,
    keyring: Option<&'a ServerKeyring>,
    retired: &'a RetiredSecrets,
    apply: ApplyCredentials<'a>,
    /// The source of the API's credentials, and those of its secrets that the API refuses.
    applied: (CredentialSource, Vec<SecretId>),
    /// The report that the kernel has, and the number of keys that came with it.
    reported: Option<(SecretReport, usize)>,
    /// The earlier secrets that were last asked for, and the time of that.
    asked: Option<(BTreeSet<SecretId>, Instant)>,
}

fn text(error: impl std::error::Error) -> String {
    quorate_types::text::error_chain(&error)
}

impl Follower<'_> {
    async fn run(mut self) -> Infallible {
        self.report(None);
        loop {
            // A retired admin token is refused at once, even if its successor takes long to get.
            let refused = self.update_api();
            let followed = match self.keyring {
                _ if self.handle.ready().is_err() => Ok(()),
                Some(keyring) => self.follow_as_server(keyring).await,
                None => self.follow_as_worker().await,
            };
            let updated = refused.and_then(|()| self.update_api());
            self.report(followed.and(updated).err());
            self.reencrypt().await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn service(&self) -> &dyn NodeService {
        self.handle
    }

    fn source(&self) -> Result<CredentialSource, String> {
        match (&self.config.api.credentials_file, self.keyring) {
            (Some(file), _) => WorkerCredentials::read(file).map(|it| it.source()).map_err(text),
            (None, Some(keyring)) => {
                Ok(CredentialSource { secrets: Some(keyring.secrets().in_use()), issuer: None })
            }
            (None, None) => Ok(self.applied.0.clone()),
        }
    }

    fn update_api(&mut self) -> Result<(), String> {
        let (source, rotation) = (self.source()?, self.handle.rotation());
        let mut retired = self.retired.known();
        retired.extend(rotation.into_iter().flat_map(|it| it.retired));
        let mut retired = Vec::from_iter(retired);
        retired.retain(|id| source.secrets.is_some_and(|it| it.iter().any(|used| used == *id)));
        if (&source, &retired) == (&self.applied.0, &self.applied.1) {
            return Ok(());
        }
        let mut credentials = match self.keyring {
            Some(keyring) => Credentials::of_server(self.config, &keyring.secrets()),
            None => Credentials::read(self.config),
        }
        .map_err(text)?;
        credentials.refuse(&retired);
        let source = credentials.source.clone();
        (self.apply)(credentials)?;
        if let Some(secrets) = source.secrets.filter(|it| Some(*it) != self.applied.0.secrets) {
            let other = secrets.other.map(tracing::field::display);
            tracing::info!(current = %secrets.current, other, "the cluster secrets in use changed");
        }
        self.applied = (source, retired);
        Ok(())
    }

    fn report(&mut self, problem: Option<String>) {
        let mut report = SecretReport::default();
        report.secrets = self.applied.0.secrets;
        report.secret_file = self.keyring.map(ServerKeyring::update_secret_file);
        report.has_token_file = self.config.api.token_file.is_some();
        report.problem = problem;
        let state = (report, self.keyring.map_or(0, |it| it.secrets().all().count()));
        if self.reported.as_ref() == Some(&state) {
            return;
        }
        if let Some(problem) = &state.0.problem {
            tracing::warn!(problem, "cannot follow the cluster secret's rotation; trying again");
        }
        if self.handle.report_secrets(secret_keys(self.config, self.keyring), state.0.clone()) {
            self.reported = Some(state);
        }
    }

    /// The other servers that run, by the member list. Those in the config may have been removed.
    async fn servers(&self) -> Result<Servers, String> {
        let members = self.service().send(op::member_details(), REQUEST_TIMEOUT_MS).await;
        let servers = members.map_err(text)?.into_iter().filter(|it| it.role.is_server());
        let others = servers.map(|it| it.member).filter(|it| it.node != self.config.id());
        let others = others.filter(|it| it.status != "down");
        Ok(others.filter_map(|it| Some((it.peer, it.address.parse().ok()?))).collect())
    }

    async fn follow_as_worker(&self) -> Result<(), String> {
        let (source, rotation) = (self.source()?, self.handle.rotation());
        let is_behind = source.secrets.is_some_and(|it| it.wanted(rotation.as_ref()) != it);
        if self.config.api.credentials_file.is_none() {
            let problem = "a worker node gets no new cluster secret; replace cluster.secret_file \
                           in its config with api.credentials_file";
            return if is_behind { Err(problem.to_owned()) } else { Ok(()) };
        }
        let views = self.handle.views();
        // A starting worker asks the servers in its config, and one may have been removed since.
        let is_server = |peer: &String| views.member_list().servers().any(|it| it.peer == *peer);
        let is_trusted = source.issuer.as_ref().is_none_or(is_server);
        drop(views);
        // Credentials that an earlier release stored do not name their secret.
        let is_unnamed = source.secrets.is_none() && rotation.is_some();
        if is_trusted && !is_behind && !is_unnamed {
            return Ok(());
        }
        let servers = self.servers().await?;
        renew_credentials(self.config, &servers).await.map_err(text)
    }

    async fn follow_as_server(&mut self, keyring: &ServerKeyring) -> Result<(), String> {
        let in_use = keyring.secrets().in_use();
        if in_use.wanted(self.handle.rotation().as_ref()) == in_use {
            self.fetch_earlier_secrets(keyring).await;
            return Ok(());
        }
        // A server that replays its log passes through earlier phases.
        let barrier = Request::ReadBarrier(vec![GroupId::SYSTEM]);
        self.handle.request(barrier, REQUEST_TIMEOUT_MS).await.map_err(text)?;
        let rotation = self.handle.rotation();
        let wanted = in_use.wanted(rotation.as_ref());
        let fetched = self.fetch(keyring, wanted.iter().collect()).await;
        if let Some(id) = wanted.iter().find(|id| keyring.secrets().get(*id).is_none()) {
            let cause = fetched.err().unwrap_or_else(|| "no running server has it".to_owned());
            return Err(format!("cannot get secret {id}: {cause}"));
        }
        let switch = |secrets: &mut Secrets| secrets.follow(rotation.as_ref());
        keyring.change(switch).map_err(text)
    }

    /// Gets the keys of restored secrets, and the retired ones, which old backups need.
    async fn fetch_earlier_secrets(&mut self, keyring: &ServerKeyring) {
        let retired = self.handle.rotation().into_iter().flat_map(|it| it.retired);
        let mut missing: BTreeSet<_> =
            self.handle.secrets_by_key().into_keys().chain(retired).collect();
        missing.retain(|id| keyring.secrets().get(*id).is_none());
        let is_recent = self.asked.as_ref().is_some_and(|(asked, at)| {
            missing.is_subset(asked) && at.elapsed() < EARLIER_SECRETS_INTERVAL
        });
        if !is_recent && self.fetch(keyring, missing.clone()).await.is_ok() {
            self.asked = Some((missing, Instant::now()));
        }
    }

    /// Stores those of the secrets that other servers have.
    async fn fetch(&self, keyring: &ServerKeyring, ids: BTreeSet<SecretId>) -> Result<(), String> {
        let is_missing = |id: &SecretId| keyring.secrets().get(*id).is_none();
        let missing: Vec<_> = ids.into_iter().filter(is_missing).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let key = read_key(&self.config.node.key_file).map_err(text)?;
        let servers = self.servers().await?;
        let found = fetch_secrets(&key, &servers, missing).await?;
        if found.is_empty() {
            return Ok(());
        }
        let add = |secrets: &mut Secrets| {
            found.into_iter().for_each(|secret| secrets.add(secret));
            Ok(())
        };
        keyring.change(add).map_err(text)
    }

    /// Moves the agents' secrets off a replaced key, for one interval. The leader does the work.
    async fn reencrypt(&self) {
        let (Some(keyring), started) = (self.keyring, Instant::now()) else { return };
        // Without a rotation, another key may be the right one, and this server's the mistake.
        let is_replaced = |id| {
            let secrets = keyring.secrets();
            let is_earlier = secrets.get(id).is_some() && id != secrets.in_use().current;
            secrets.is_replaced(id) || (is_earlier && self.handle.rotation().is_some())
        };
        while self.handle.secrets_by_key().into_keys().any(is_replaced)
            && started.elapsed() < INTERVAL
        {
            let request = Request::Secret(SecretRequest::Reencrypt);
            if let Err(error) = self.handle.request(request, REQUEST_TIMEOUT_MS).await {
                return tracing::debug!(%error, "no secret was encrypted again");
            }
        }
    }
}
