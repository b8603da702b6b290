//! Finds the cluster to talk to. Flags take precedence over environment variables, which take
//! precedence over the current context.

mod origin;
mod roots;
pub(crate) mod store;

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use etcetera::BaseStrategy as _;
use quorate_client::credentials::without_scheme;
use quorate_client::{Client, ClientError};
use quorate_types::parse;
use serde::{Deserialize, Serialize};

use self::origin::{Origin, read_token};
pub(crate) use self::store::save_started;
use crate::args::Global;
use crate::args::value::expand_home;
use crate::exit::{Exit, fatal};

const PATH_VARIABLE: &str = "QUORATE_CONTEXT";
/// A context remembers this many members, which is more than a cluster has voters.
const LEARNED_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    /// The name of a saved context. In the context file, it selects that context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(default)]
    pub(crate) urls: Vec<String>,
    /// The addresses that the members last advertised, which are tried after `urls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) learned: Vec<String>,
    pub(crate) token: Option<String>,
    /// The trusted certificates, in PEM. Without them, HTTPS uses the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<String>,
    /// The context that this one replaced. `quorate dev` restores it on exit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<Box<Self>>,
    #[serde(skip)]
    pub(crate) token_origin: Origin,
    #[serde(skip)]
    pub(crate) ca_origin: Origin,
}

/// `$QUORATE_CONTEXT`, or `quorate/context.json` in the user's state directory.
pub(crate) fn path() -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os(PATH_VARIABLE).filter(|path| !path.is_empty()) {
        let invalid = |cause| fatal(Exit::Usage, format!("{PATH_VARIABLE}: {cause}"), "");
        return expand_home(path.into()).map_err(invalid);
    }
    // etcetera needs a home directory even if the variable makes it unnecessary.
    let state = std::env::var_os("XDG_STATE_HOME").and_then(|path| expand_home(path.into()).ok());
    state
        .filter(|path| path.is_absolute())
        .or_else(|| etcetera::base_strategy::Xdg::new().ok()?.state_dir())
        .map(|state| state.join("quorate/context.json"))
        .with_context(|| format!("no context path: set {PATH_VARIABLE}, XDG_STATE_HOME or HOME"))
}

impl Context {
    /// Writes the file atomically, readable only by its owner.
    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        let describe = || format!("cannot write the context file {}", path.display());
        let dir = path.parent().with_context(describe)?;
        fs::create_dir_all(dir).with_context(describe)?;
        // `tempfile` creates the file with mode 0600, which protects the token.
        let mut file = tempfile::NamedTempFile::new_in(dir).with_context(describe)?;
        file.write_all(&serde_json::to_vec_pretty(self)?).with_context(describe)?;
        file.persist(path).with_context(describe)?;
        Ok(())
    }

    pub(crate) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => {
                crate::input::parse_json(&bytes).map(Some).map_err(anyhow::Error::msg).with_context(
                    || format!("invalid context file {}; fix or delete it", path.display()),
                )
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// The settings from the flags and variables, without any saved context.
    pub(crate) fn given(global: &Global) -> anyhow::Result<Self> {
        Self::combine(&Self::unchecked(global)?, Self::default(), false)
    }

    fn unchecked(global: &Global) -> anyhow::Result<Self> {
        // The flag `--context` takes precedence over the variables.
        let applies = |option| global.context.is_none() || global.is_flag(option);
        let path_of = |option, file: Option<&str>| {
            let file = file.filter(|file| !is_blank(file) && applies(option));
            let path = file.map(|file| expand_home(file.into())).transpose();
            path.map_err(|cause| fatal(Exit::Usage, cause, ""))
        };
        let read_ca = |file: &Path| {
            let bytes = crate::input::bytes(file).context("cannot read the CA certificate")?;
            let invalid = |cause: String| {
                let message = format!("{} is not a CA certificate in PEM: {cause}", file.display());
                fatal(Exit::Usage, message, "pass the `ca.pem` from a node's directory")
            };
            let pem = parse::text(&bytes).map_err(|error| invalid(error.to_string()))?;
            if pem.contains("PRIVATE KEY") {
                return Err(invalid("it holds a private key".to_owned()));
            }
            let config = quorate_client::tls_config(Some(pem.as_bytes()));
            config.map_err(|_invalid| invalid("it holds no valid certificate".to_owned()))?;
            Ok(pem.into_owned())
        };
        let ca_file = path_of("ca_cert", global.ca_cert.as_deref())?;

        // A token takes precedence over a token file, unless only the file is given by a flag.
        let prefers_file = global.is_flag("token_file") && !global.is_flag("token");
        let token = global.token.as_ref().map(|token| token.expose().to_owned());
        let token = token.filter(|token| !is_blank(token) && applies("token"));
        let token_file = path_of("token_file", global.token_file.as_deref())?;
        let token_file = token_file.filter(|_file| prefers_file || token.is_none());

        Ok(Self {
            urls: global
                .url
                .iter()
                .filter(|url| !is_blank(url) && applies("url"))
                .map(String::from)
                .collect(),
            token: token_file.as_deref().map(read_token).transpose()?.or(token),
            ca: ca_file.as_deref().map(read_ca).transpose()?,
            token_origin: token_file.map_or(Origin::Fixed, Origin::File),
            ca_origin: ca_file.map_or(Origin::Fixed, Origin::File),
            ..Self::default()
        })
    }

    /// Finds the cluster. The result has a name only if it uses a saved context's addresses.
    pub(crate) fn find(global: &Global) -> anyhow::Result<Self> {
        let given = Self::unchecked(global)?;
        let saved = match &global.context {
            Some(name) => Some(store::load(name)?),
            None if given.urls.is_empty() => Self::current()?,
            // The context can only supply a token or a CA, so it need not be readable.
            None => Self::current().unwrap_or_else(|error| {
                if given.token.is_none() {
                    crate::output::warn(format!("{error:#}"));
                }
                None
            }),
        };
        let found = Self::combine(&given, saved.unwrap_or_default(), global.context.is_some())?;
        if found.urls.is_empty() {
            return Err(fatal(
                Exit::Usage,
                "no cluster configured: --url, QUORATE_URL and the context file are all missing",
                "pass --url and --token, select a cluster with `quorate context use`, or start a \
                 local one with `quorate dev`",
            ));
        }
        Ok(found)
    }

    fn current() -> anyhow::Result<Option<Self>> {
        let selected = match path() {
            Ok(path) => Self::read(&path)?,
            Err(error) if error.is::<crate::exit::ExitError>() => return Err(error),
            Err(_no_home) => None,
        };
        match selected {
            Some(Self { name: Some(name), urls, .. }) if urls.is_empty() => {
                store::load(&name).map(Some)
            }
            other => Ok(other.map(|context| Self { name: None, ..context })),
        }
    }

    /// Fills the gaps in `given` from `saved`. Unless the user named that context, its token is used
    /// only for its own URLs, so that it cannot leak to another server.
    fn combine(given: &Self, saved: Self, is_named: bool) -> anyhow::Result<Self> {
        let own = base_urls(&saved.all_urls(), saved.ca.is_some()).context("invalid context file");
        let is_own = |urls: Vec<String>| {
            own.as_ref().is_ok_and(|own| urls.iter().all(|url| own.contains(url)))
        };
        let has_tls = saved.ca.is_some() || saved.urls.iter().any(|url| url.starts_with("https:"));
        let applies = is_named || base_urls(&given.urls, has_tls).is_ok_and(is_own);
        let saved = if applies || given.urls.is_empty() { saved } else { Self::default() };

        let token_origin =
            if given.token.is_some() { given.token_origin.clone() } else { Origin::of(&saved) };
        let ca_origin =
            if given.ca.is_some() { given.ca_origin.clone() } else { Origin::of(&saved) };
        let ca = given.ca.clone().or(saved.ca);
        let token = given.token.clone().or(saved.token).filter(|token| !is_blank(token));
        let token = token.as_deref().map(without_scheme).map(parse::token).transpose().map_err(
            |error| {
                fatal(
                    Exit::Usage,
                    error.to_string(),
                    "check --token, QUORATE_TOKEN or the context file",
                )
            },
        )?;
        let (name, urls) = if given.urls.is_empty() {
            (saved.name, own?)
        } else {
            (None, base_urls(&given.urls, given.ca.is_some() || applies && has_tls)?)
        };
        let token = token.map(str::to_owned);
        Ok(Self { name, urls, token, ca, token_origin, ca_origin, ..Self::default() })
    }

    /// Keeps clients from reading the token and the CA again, for a command that replaces them.
    pub(crate) fn pinned(self) -> Self {
        Self { token_origin: Origin::Fixed, ca_origin: Origin::Fixed, ..self }
    }

    pub(crate) fn all_urls(&self) -> Vec<String> {
        let learned = self.learned.iter().filter(|url| !self.urls.contains(url));
        self.urls.iter().chain(learned).cloned().collect()
    }

    pub(crate) fn client(&self, timeout: Duration) -> Result<Client, ClientError> {
        self.client_of(self.urls.clone(), timeout)
    }

    /// A client of some of this cluster's nodes.
    pub(crate) fn client_of(
        &self,
        urls: Vec<String>,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let token = self.token_origin.setting(self, |context| context.token.clone());
        let ca = self.ca_origin.setting(self, |context| context.ca.clone());
        Client::with_settings(&urls, token, ca, timeout)
    }

    /// Saves the members' addresses in a named context, so that later commands can fail over to
    /// them. Only addresses learned over TLS are trusted with the token.
    pub(crate) async fn learn(self, client: Client) -> anyhow::Result<()> {
        let has_tls = self.urls.iter().all(|url| url.starts_with("https:"));
        let Some(name) = self.name.filter(|_name| has_tls) else { return Ok(()) };
        let advertised = client.advertised().await?;
        let mut learned: Vec<String> =
            advertised.iter().map(|url| url.origin().ascii_serialization()).collect();
        learned.truncate(LEARNED_MAX);
        // The context may have been replaced meanwhile.
        let saved = store::load(&name)?;
        let is_same = saved.urls.iter().all(|url| self.urls.contains(url)) && saved.ca == self.ca;
        if is_same && !learned.is_empty() && learned != saved.learned {
            store::save(&name, &Self { learned, ..saved })?;
        }
        Ok(())
    }
}

/// A variable that is set to nothing counts as unset.
fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// Normalises URLs. One without a scheme is HTTPS, except on loopback without `has_tls`.
fn base_urls(urls: &[String], has_tls: bool) -> anyhow::Result<Vec<String>> {
    let parse = |url: &String| {
        let needs_tls = has_tls && !url.contains("://");
        parse::base_url(url)
            .map(|url| if needs_tls { url.replacen("http://", "https://", 1) } else { url })
    };
    let urls: Result<_, _> = urls.iter().filter(|url| !is_blank(url)).map(parse).collect();
    let next = "give each node's API address as https://HOST:PORT or http://HOST:PORT";
    urls.map_err(|error| fatal(Exit::Usage, error.to_string(), next))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> Context {
        Context {
            urls: vec!["http://127.0.0.1:1".to_owned()],
            token: Some("secret".to_owned()),
            ..Context::default()
        }
    }

    #[test]
    fn flags_win_and_file_token_is_limited_to_file_urls() {
        let resolve = |url: Option<&str>, token: Option<&str>, saved| {
            let (urls, token) =
                (url.into_iter().map(str::to_owned).collect(), token.map(str::to_owned));
            Context::combine(&Context { urls, token, ..Context::default() }, saved, false)
                .expect("resolves")
        };
        assert_eq!(resolve(None, None, file()), file());
        assert_eq!(resolve(None, Some("other"), file()).token.as_deref(), Some("other"));
        assert_eq!(resolve(Some("127.0.0.1:1"), None, file()), file());
        let other = resolve(Some("http://elsewhere:1"), None, file());
        assert_eq!(other.token, None, "the token must not go to another URL");
        assert_eq!(resolve(Some("elsewhere:1"), None, file()).urls, ["https://elsewhere:1"]);

        let (urls, learned) = (vec!["https://a:1".to_owned()], vec!["https://b:1".to_owned()]);
        let secure = Context { urls, learned, ca: Some("pem".to_owned()), ..file() };
        assert_eq!(resolve(None, None, secure.clone()).urls, ["https://a:1", "https://b:1"]);
        let member = resolve(Some("b:1"), None, secure.clone());
        assert_eq!(
            (member.urls, member.ca, member.token),
            (secure.learned.clone(), secure.ca.clone(), file().token)
        );
        let plain = resolve(Some("http://a:1"), None, secure);
        assert_eq!(plain.token, None, "the token must not be sent without TLS");
    }

    #[test]
    fn pasted_header_gives_its_token() {
        for pasted in ["t", " t\r\n", "Bearer t", "\u{feff}bearer\t t\n", "Authorization: BEARER t"]
        {
            assert_eq!(without_scheme(pasted), "t", "{pasted:?}");
        }
        for token in ["Bearer", "bearer-1", "authorization:t", "two words", "ééééé"] {
            assert_eq!(without_scheme(token), token);
        }
        assert_eq!(without_scheme("Bearer Bearer t"), "Bearer t");
    }

    #[test]
    fn file_round_trips_and_is_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("new/context.json");
        assert_eq!(Context::read(&path).expect("a missing file is not an error"), None);
        file().write(&path).expect("written");
        assert_eq!(Context::read(&path).expect("read"), Some(file()));
        let mode = std::fs::metadata(&path).expect("file exists").permissions().mode();
        assert_eq!(mode & 0o077, 0, "only its owner may read a token");
    }
}
