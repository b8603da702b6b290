//! Finds the cluster to talk to. Flags take precedence over environment variables, which take
//! precedence over the context file that `quorate dev` writes.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use etcetera::BaseStrategy as _;
use quorate_types::parse;
use serde::{Deserialize, Serialize};

use crate::args::value::expand_home;
use crate::exit::{Exit, fatal};

const PATH_VARIABLE: &str = "QUORATE_CONTEXT";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub(crate) urls: Vec<String>,
    pub(crate) token: Option<String>,
    /// The context that this one replaced. `quorate dev` restores it on exit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<Box<Self>>,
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

    /// Finds the cluster. The context file is read only for what the flags and variables leave open.
    pub(crate) fn find(urls: &[String], token: Option<&str>) -> anyhow::Result<Self> {
        let has_urls = urls.iter().any(|url| !is_blank(url));
        let file = match path() {
            Ok(path) if !has_urls => Self::read(&path)?,
            // With URLs given, the file can only supply a token, so it need not be readable.
            Ok(path) if token.is_none_or(is_blank) => Self::read(&path).unwrap_or_else(|error| {
                crate::output::warn(format!("{error:#}"));
                None
            }),
            Err(error) if !has_urls && error.is::<crate::exit::ExitError>() => return Err(error),
            Ok(_) | Err(_) => None,
        };
        Self::resolve(urls, token, file)
    }

    /// Combines flags and variables with the context file. The file's token is used only for the
    /// file's own URLs, so that it cannot leak to another server.
    fn resolve(urls: &[String], token: Option<&str>, file: Option<Self>) -> anyhow::Result<Self> {
        let file = file.unwrap_or_default();
        let mut urls = base_urls(urls)?;
        if urls.is_empty() {
            urls = base_urls(&file.urls).context("invalid context file")?;
        }
        if urls.is_empty() {
            return Err(fatal(
                Exit::Usage,
                "no cluster configured: --url, QUORATE_URL and the context file are all missing",
                "pass --url and --token, or start a local cluster with `quorate dev`",
            ));
        }
        let own = base_urls(&file.urls).unwrap_or_default();
        let stored = file.token.as_deref().filter(|_| urls.iter().all(|url| own.contains(url)));
        let token = [token, stored].into_iter().flatten().find(|token| !is_blank(token));
        let token = token.map(parse::token).transpose().map_err(|error| {
            fatal(
                Exit::Usage,
                error.to_string(),
                "check --token, QUORATE_TOKEN or the context file",
            )
        })?;
        Ok(Self { urls, token: token.map(str::to_owned), before: None })
    }
}

/// A variable that is set to nothing counts as unset.
fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

fn base_urls(urls: &[String]) -> anyhow::Result<Vec<String>> {
    let urls = urls.iter().filter(|url| !is_blank(url)).map(|url| parse::base_url(url));
    let next = "give each node's API address as HOST:PORT or http://HOST:PORT";
    urls.collect::<Result<_, _>>().map_err(|error| fatal(Exit::Usage, error.to_string(), next))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> Context {
        Context {
            urls: vec!["http://127.0.0.1:1".to_owned()],
            token: Some("secret".to_owned()),
            before: None,
        }
    }

    #[test]
    fn flags_win_and_file_token_is_limited_to_file_urls() {
        let from_file = Context::resolve(&[], None, Some(file())).expect("resolves");
        assert_eq!(from_file, file());
        let explicit = Context::resolve(&[], Some("other"), Some(file())).expect("resolves");
        assert_eq!(explicit.token.as_deref(), Some("other"));
        let same = Context::resolve(&file().urls, None, Some(file())).expect("resolves");
        assert_eq!(same.token.as_deref(), Some("secret"));
        let foreign = ["http://elsewhere:1".to_owned()];
        let other = Context::resolve(&foreign, None, Some(file())).expect("resolves");
        assert_eq!(other.token, None, "the token must not go to another URL");
        assert!(Context::resolve(&[], None, None).is_err(), "no cluster is configured");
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
