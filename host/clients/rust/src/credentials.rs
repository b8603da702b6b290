//! The token and the CA certificates, which are read again so that a program outlives them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::parse;
use tokio::time::Instant;

use crate::error::ClientError;

/// The time for which a file's content is used without reading the file again.
const FRESH: Duration = Duration::from_secs(1);
/// The time for which a refused client waits for a new file. Kubernetes takes up to 90 s to update one.
const GRACE: Duration = Duration::from_secs(120);

/// The place where a newer token or CA can appear.
#[derive(Clone, Default)]
pub enum Source {
    /// The value never changes.
    #[default]
    Fixed,
    /// A file, which is also read ahead of a refusal, and waited for after one.
    File(PathBuf),
    /// A function, which is called after a refusal.
    Lookup(Arc<dyn Fn() -> Option<String> + Send + Sync>),
}

impl Source {
    /// The source of a value that was read from `path`.
    pub fn file(path: &Path) -> Self {
        // Links stay unresolved, because a mounted secret is replaced by swapping one. A pipe can be
        // read only once.
        std::path::absolute(path).ok().filter(|path| path.is_file()).map_or(Self::Fixed, Self::File)
    }
}

/// The first text of a token or a CA, and the source of later ones.
#[derive(Clone, Default)]
pub struct Setting {
    /// The token, or the certificates in PEM.
    pub text: Option<String>,
    /// The source of later texts.
    pub source: Source,
}

impl Setting {
    pub(crate) fn fixed(text: String) -> Self {
        Self { text: Some(text), source: Source::Fixed }
    }

    pub(crate) fn from_file(path: &Path) -> Result<Self, ClientError> {
        let text = read_text(path).map_err(|cause| unusable(path, &cause))?;
        Ok(Self { text: Some(text), source: Source::file(path) })
    }

    /// Reads the file that an environment variable names, if any.
    pub(crate) fn from_variable(name: &str) -> Result<Self, ClientError> {
        let path = std::env::var_os(name).filter(|path| !path.is_empty());
        path.map_or(Ok(Self::default()), |path| Self::from_file(path.as_ref()))
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed => f.write_str("Fixed"),
            Self::File(path) => path.fmt(f),
            Self::Lookup(_) => f.write_str("Lookup"),
        }
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Setting").field("source", &self.source).finish_non_exhaustive()
    }
}

/// The latest valid value of a [`Setting`].
pub(crate) struct Credential<T> {
    source: Source,
    parse: fn(&str) -> Result<T, ClientError>,
    state: Mutex<State<T>>,
}

struct State<T> {
    text: Option<String>,
    value: Arc<T>,
    read_at: Instant,
    was_accepted: bool,
    refused_since: Option<Instant>,
}

impl<T> Credential<T> {
    /// `absent` makes the value of a setting without a text.
    pub(crate) fn new(
        setting: Setting,
        parse: fn(&str) -> Result<T, ClientError>,
        absent: impl FnOnce() -> Result<T, ClientError>,
    ) -> Result<Self, ClientError> {
        let Setting { text, source } = setting;
        let value = match (text.as_deref().map_or_else(absent, parse), &source) {
            (Err(ClientError::Setup(cause)), Source::File(path)) => Err(unusable(path, &cause)),
            (parsed, _) => parsed.map(Arc::new),
        }?;

        let read_at = Instant::now();
        let state = State { text, value, read_at, was_accepted: false, refused_since: None };
        Ok(Self { source, parse, state: Mutex::new(state) })
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        if let Source::File(path) = &self.source { Some(path) } else { None }
    }

    pub(crate) fn can_change(&self) -> bool {
        !matches!(self.source, Source::Fixed)
    }

    pub(crate) fn current(&self) -> Arc<T> {
        self.no_older_than(FRESH)
    }

    pub(crate) fn newest(&self) -> Arc<T> {
        self.no_older_than(Duration::ZERO)
    }

    fn no_older_than(&self, age: Duration) -> Arc<T> {
        let mut state = self.state();
        if self.file().is_some() && state.read_at.elapsed() >= age {
            self.reread(&mut state);
        }
        Arc::clone(&state.value)
    }

    pub(crate) fn on_accepted(&self) {
        let mut state = self.state();
        state.was_accepted = true;
        state.refused_since = None;
    }

    /// Returns whether a value other than `used` has arrived, or may arrive soon.
    pub(crate) fn on_refused(&self, used: &Arc<T>, cause: &str) -> bool {
        let mut state = self.state();
        self.reread(&mut state);
        if !Arc::ptr_eq(used, &state.value) {
            return true;
        }
        if self.file().is_none() || !state.was_accepted {
            return false;
        }

        let since = state.refused_since.get_or_insert_with(|| {
            tracing::warn!("waiting up to {} s for a new file: {cause}", GRACE.as_secs());
            Instant::now()
        });
        since.elapsed() < GRACE
    }

    fn reread(&self, state: &mut State<T>) {
        state.read_at = Instant::now();
        let text = match &self.source {
            Source::Fixed => None,
            Source::File(path) => read_text(path).ok(),
            Source::Lookup(look_up) => look_up(),
        };

        // A file that is being replaced may be missing, empty or incomplete.
        if text != state.text
            && let Some(Ok(value)) = text.as_deref().map(self.parse)
        {
            state.text = text;
            state.value = Arc::new(value);
        }
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_text(path: &Path) -> Result<String, Box<dyn std::error::Error>> {
    Ok(parse::text(&std::fs::read(path)?)?.into_owned())
}

fn unusable(path: &Path, cause: &dyn fmt::Display) -> ClientError {
    ClientError::Setup(format!("cannot read {}: {cause}", path.display()).into())
}

/// The token of a pasted header, such as `Bearer TOKEN` or `Authorization: Bearer TOKEN`.
pub fn without_scheme(text: &str) -> &str {
    fn after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
        let (start, rest) = text.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(rest)
    }
    let text = parse::trim(text);
    let value = after(text, "authorization:").map_or(text, parse::trim);
    let token = after(value, "bearer").filter(|rest| rest.starts_with(char::is_whitespace));
    token.map_or(text, parse::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_accepted_file_is_awaited_and_not_for_ever() {
        // The file is missing, as in the middle of its replacement.
        let source = Source::File(PathBuf::new());
        let setting = Setting { text: Some("old".to_owned()), source };
        let token = Credential::new(setting, |text| Ok(text.to_owned()), || Ok(String::new()));
        let token = token.expect("valid");
        let used = token.newest();
        assert_eq!(*used, "old");
        assert!(!token.on_refused(&used, "wrong"));

        for _replacement in 0..2 {
            token.on_accepted();
            assert!(token.on_refused(&used, "revoked"));
            tokio::time::advance(GRACE).await;
            assert!(!token.on_refused(&used, "revoked"));
        }
    }
}
