//! The cluster secrets of a server: those in use, and earlier ones that old backups need.
//!
//! A server that has seen only one secret has no keyring file. Otherwise [`KeyringFile`] gives
//! its place. The file is private TOML:
//!
//! | Key | Content |
//! |---|---|
//! | `secrets` | The texts of all secrets. |
//! | `current`, `other` | The ids of those in use. Without `current`, that of `cluster.secret_file`. |
//! | `retired` | The ids of those that a rotation has replaced. |
//!
//! The keyring overrides a `cluster.secret_file` whose secret is in use or retired, because a
//! mounted file changes at another time than the phase. Any other secret in that file is a
//! replacement by hand, and overrides the keyring.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_signing::secret_cipher::SecretKeys;
use quorate_types::RequestError;
use quorate_types::rotation::{Rotation, SecretFile, SecretId, SecretsInUse};
use quorate_types::service::{Keyring, ReplyFuture};
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::keyring_file::KeyringFile;
use super::{ClusterSecret, SECRET_BYTES_MIN};
use crate::certificates::roots;
use crate::config::NodeConfig;
use crate::directory::{PRIVATE, write};
use crate::error::StartError;
use crate::secrets::read_secret;

/// One answer of the join protocol holds dozens of such secrets.
const NEW_SECRET_BYTES_MAX: usize = 1024;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Stored {
    current: Option<SecretId>,
    other: Option<SecretId>,
    retired: BTreeSet<SecretId>,
    secrets: Vec<String>,
}

/// The content of a keyring. It has every secret that is in use.
#[derive(Clone)]
pub(crate) struct Secrets {
    all: BTreeMap<SecretId, ClusterSecret>,
    in_use: SecretsInUse,
    retired: BTreeSet<SecretId>,
}

fn keyring_file(config: &NodeConfig) -> Option<KeyringFile<'_>> {
    let secret_file = config.cluster.secret_file.as_deref()?;
    Some(KeyringFile { data_dir: &config.node.data_dir, secret_file })
}

impl Secrets {
    pub(crate) fn only(secret: ClusterSecret) -> Self {
        let in_use = SecretsInUse::only(secret.id());
        Self { all: [(secret.id(), secret)].into(), in_use, retired: BTreeSet::new() }
    }

    /// Returns `None` for a node without `cluster.secret_file`.
    pub(crate) fn of(config: &NodeConfig) -> Result<Option<Self>, StartError> {
        let Some(place) = keyring_file(config) else { return Ok(None) };
        Self::only(ClusterSecret::read(place.secret_file)?).with_file(&place.find()).map(Some)
    }

    fn with_file(mut self, file: &Path) -> Result<Self, StartError> {
        if !file.exists() {
            return Ok(self);
        }
        let Stored { current, other, retired, secrets } = read_secret(file, |text| {
            toml::from_str(text).map_err(|_shows_secrets| {
                "it is not a keyring; expected TOML such as `secrets = [\"SECRET\"]`".to_owned()
            })
        })?;
        let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
        for text in secrets.into_iter().map(Zeroizing::new) {
            let short = || bad(format!("a secret has fewer than {SECRET_BYTES_MIN} characters"));
            self.add(ClusterSecret::new(&text).ok_or_else(short)?);
        }
        let configured = self.in_use.current;
        if let Some(stored) = current.map(|current| SecretsInUse { current, other })
            && (retired.contains(&configured) || stored.iter().any(|id| id == configured))
        {
            if let Some(id) = stored.iter().find(|id| self.get(*id).is_none()) {
                return Err(bad(format!("it lacks secret {id}, which it names as in use")));
            }
            self.in_use = stored;
        }
        Ok(Self { retired, ..self })
    }

    fn write(&self, file: &Path) -> Result<(), StartError> {
        let stored = Stored {
            current: Some(self.in_use.current),
            other: self.in_use.other,
            retired: self.retired.clone(),
            secrets: self.all().map(|secret| secret.text().to_owned()).collect(),
        };
        let text = toml::to_string(&stored).map_err(|error| StartError::Setup(error.to_string()));
        drop(Zeroizing::new(stored.secrets));
        write(file, &Zeroizing::new(text?), PRIVATE)
    }

    pub(crate) fn add(&mut self, secret: ClusterSecret) {
        self.all.insert(secret.id(), secret);
    }

    /// Uses the secrets that the log's record asks for.
    pub(crate) fn follow(&mut self, rotation: Option<&Rotation>) -> Result<(), StartError> {
        let wanted = self.in_use.wanted(rotation);
        for id in wanted.iter() {
            let problem = match self.get(id) {
                None => "is missing",
                // A restore clears the log's list, and a server may have missed the rotation.
                Some(_) if self.retired.contains(&id) => {
                    "was retired before; abort the rotation, and start it at this server with a \
                     new secret"
                }
                Some(_) => continue,
            };
            return Err(StartError::Setup(format!("secret {id} {problem}")));
        }
        if let Some(rotation) = rotation {
            let dropped = self.in_use.iter().chain(rotation.retired.iter().copied());
            self.retired.extend(dropped.filter(|id| wanted.iter().all(|used| used != *id)));
        }
        self.in_use = wanted;
        Ok(())
    }

    pub(crate) const fn in_use(&self) -> SecretsInUse {
        self.in_use
    }

    pub(crate) const fn retired(&self) -> &BTreeSet<SecretId> {
        &self.retired
    }

    /// Whether a rotation has replaced this secret, or is replacing it.
    pub(crate) fn is_replaced(&self, id: SecretId) -> bool {
        self.get(id).is_some() && (self.in_use.other == Some(id) || self.retired.contains(&id))
    }

    pub(crate) fn get(&self, id: SecretId) -> Option<&ClusterSecret> {
        self.all.get(&id)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.all.values()
    }

    pub(crate) fn current(&self) -> &ClusterSecret {
        &self.all[&self.in_use.current]
    }

    /// The secrets in use, starting with the current one.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.in_use.iter().map(|id| &self.all[&id])
    }

    pub(crate) fn keys(&self) -> SecretKeys {
        let others = self.all().filter(|secret| secret.id() != self.in_use.current);
        [self.current()].into_iter().chain(others).map(ClusterSecret::cipher).collect()
    }
}

/// The keyring of a running server. Clones share it.
#[derive(Clone)]
pub(crate) struct ServerKeyring(Arc<Shared>);

struct Shared {
    secrets: Mutex<Arc<Secrets>>,
    /// Serializes changes, so that readers never wait for the disk.
    writing: Mutex<()>,
    file: PathBuf,
    secret_file: PathBuf,
    /// Whether the secret file is in the node's own directory.
    is_secret_local: bool,
    has_token_file: bool,
    uses_ca: bool,
}

impl ServerKeyring {
    /// Returns `None` for a worker, and for a server without `cluster.secret_file`. Call it with the
    /// data directory locked.
    pub(crate) fn open(config: &NodeConfig) -> Result<Option<Self>, StartError> {
        let secrets = Secrets::of(config)?.filter(|_secrets| !config.is_worker());
        let Some((secrets, place)) = secrets.zip(keyring_file(config)) else { return Ok(None) };

        let file = place.settle();
        Ok(Some(Self(Arc::new(Shared {
            secrets: Mutex::new(Arc::new(secrets)),
            writing: Mutex::default(),
            is_secret_local: place.is_with_secret(&file),
            file,
            secret_file: place.secret_file.to_owned(),
            has_token_file: config.api.token_file.is_some(),
            uses_ca: config.api.uses_tls() && config.api.tls_cert.is_none(),
        }))))
    }

    pub(crate) fn secrets(&self) -> Arc<Secrets> {
        Arc::clone(&self.0.secrets.lock())
    }

    /// Applies a change once it is durable. Blocks.
    pub(crate) fn change(
        &self,
        change: impl FnOnce(&mut Secrets) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let _alone = self.0.writing.lock();
        let mut secrets = Secrets::clone(&self.secrets());
        change(&mut secrets)?;
        secrets.write(&self.0.file)?;
        *self.0.secrets.lock() = Arc::new(secrets);
        Ok(())
    }

    /// Whether the secret file is the node's own. Others may be mounted, shared or provisioned.
    fn manages_secret_file(&self) -> bool {
        let Shared { secret_file, is_secret_local, .. } = &*self.0;
        let metadata = secret_file.symlink_metadata();
        *is_secret_local
            && metadata.is_ok_and(|it| it.is_file() && !it.permissions().readonly())
            && access(secret_file, Access::WRITE_OK).is_ok()
    }

    /// Writes the current secret over a replaced one in the node's own secret file, and returns the
    /// file's state. Blocks.
    pub(crate) fn update_secret_file(&self) -> SecretFile {
        let (secrets, file) = (self.secrets(), &self.0.secret_file);
        let found = ClusterSecret::read(file).ok().map(|secret| secret.id());
        if self.manages_secret_file()
            && found.is_some_and(|id| secrets.is_replaced(id))
            && write(file, secrets.current().text(), PRIVATE).is_ok()
        {
            return SecretFile::Managed;
        }
        match found.filter(|id| secrets.in_use.iter().any(|used| used == *id)) {
            None => SecretFile::Outdated,
            Some(_id) if self.manages_secret_file() => SecretFile::Managed,
            Some(_id) => SecretFile::External,
        }
    }
}

fn new_secret(text: &str) -> Result<ClusterSecret, RequestError> {
    let is_valid = |secret: &ClusterSecret| {
        secret.text().len() <= NEW_SECRET_BYTES_MAX
            && secret.text().bytes().all(|byte| byte.is_ascii_graphic() || b" \r\n".contains(&byte))
    };
    ClusterSecret::new(text).filter(is_valid).ok_or_else(|| {
        RequestError::Invalid(format!(
            "a new cluster secret must have {SECRET_BYTES_MIN} to {NEW_SECRET_BYTES_MAX} printable \
             ASCII characters; create one with `openssl rand -hex 32`"
        ))
    })
}

impl Keyring for ServerKeyring {
    fn in_use(&self) -> SecretsInUse {
        self.secrets().in_use
    }

    fn id_of(&self, secret: &str) -> Result<SecretId, RequestError> {
        new_secret(secret).map(|secret| secret.id())
    }

    fn add(&self, secret: &str) -> ReplyFuture<Result<(), RequestError>> {
        let (keyring, secret) = (self.clone(), new_secret(secret));
        Box::pin(async move {
            let secret = secret?;
            let added = tokio::task::spawn_blocking(move || {
                let add = |secrets: &mut Secrets| {
                    secrets.add(secret);
                    Ok(())
                };
                keyring.change(add).map_err(|error| error.to_string())
            });
            let added = added.await.unwrap_or_else(|stopped| Err(stopped.to_string()));
            added.map_err(|cause| {
                RequestError::Conflict(format!("the server cannot store the secret: {cause}"))
            })
        })
    }

    fn admin_token(&self, id: SecretId) -> Option<String> {
        self.secrets().get(id).filter(|_| !self.0.has_token_file).map(ClusterSecret::admin_token)
    }

    fn ca_pem(&self) -> Option<String> {
        let secrets = self.0.uses_ca.then(|| self.secrets())?;
        roots(secrets.accepted().map(ClusterSecret::ca_seed)).ok()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Time;
    use quorate_types::rotation::Phase;

    use super::*;

    fn secret(letter: char) -> ClusterSecret {
        ClusterSecret::new(&letter.to_string().repeat(32)).expect("long enough")
    }

    fn start_with(letter: char, file: &Path) -> Result<Vec<SecretId>, String> {
        let secrets = Secrets::only(secret(letter)).with_file(file);
        secrets.map(|it| it.in_use.iter().collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn keyring_overrides_an_outdated_secret_file_but_not_a_replacement_by_hand() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, [a, b, c]) =
            (dir.path().join("keyring"), ['a', 'b', 'c'].map(|it| secret(it).id()));
        let mut secrets = Secrets::only(secret('a'));
        let mut rotation = Rotation::new(a, b, Time::ZERO);
        assert!(secrets.follow(Some(&rotation)).is_err());
        secrets.add(secret('b'));
        secrets.add(secret('c'));
        for (phase, retired) in [(Phase::Issue, vec![]), (Phase::Retire, vec![a])] {
            (rotation.phase, rotation.retired) = (phase, retired);
            let wanted = rotation.secrets();
            secrets.follow(Some(&rotation)).expect("stored");
            secrets.write(&file).expect("writable");
            assert_eq!(start_with('a', &file), Ok(wanted.iter().collect()));
            assert_eq!(start_with('b', &file), Ok(wanted.iter().collect()));
            assert_eq!(start_with('c', &file), Ok(vec![c]));
        }
        let revival = secrets.follow(Some(&Rotation::new(a, c, Time::ZERO)));
        assert!(revival.is_err_and(|error| error.to_string().contains("retired before")));
    }

    /// Servers keep this file over upgrades, and operators keep copies of it with their backups.
    #[test]
    fn stored_keyring_is_read_and_a_damaged_one_is_never_echoed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, old, [a, b]) =
            (dir.path().join("keyring"), "a".repeat(32), ['a', 'b'].map(|it| secret(it).id()));
        let start = |text: String| {
            write(&file, &text, PRIVATE).expect("writable");
            start_with('b', &file)
        };
        let secrets = format!("secrets = ['{old}']\r\n");
        assert_eq!(start(format!("\u{feff}{secrets}")), Ok(vec![b]));
        assert_eq!(start(format!("current = '{a}'\nother = '{b}'\n{secrets}")), Ok(vec![a, b]));
        assert_eq!(start(format!("current = '{a}'\nretired = ['{b}']\n{secrets}")), Ok(vec![a]));
        for damaged in [
            old.clone(),
            format!("secrets = '{old}'"),
            format!("secrets = ['{}']", &old[1..]),
            format!("current = '{a}'\nother = '{b}'"),
        ] {
            let error = start(damaged).expect_err("damaged");
            assert!(!error.contains(&old[1..]), "{error}");
        }
    }
}
