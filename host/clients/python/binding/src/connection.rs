//! The nodes and the credentials, as `quorate._config` has resolved them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::credentials::{Setting, Source};
use quorate_client::{Client, ClientError, binding};
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
pub(crate) struct Connection {
    pub(crate) urls: Vec<String>,
    token: Credential,
    ca: Credential,
    timeout_ms: u64,
}

/// A token or a CA, and the place where a newer one can appear.
#[derive(Deserialize)]
struct Credential {
    text: Option<String>,
    file: Option<PathBuf>,
    context: Option<ContextField>,
}

/// A field of a named context, which a rotation updates.
#[derive(Clone, Deserialize)]
struct ContextField {
    file: PathBuf,
    field: String,
    urls: Vec<Value>,
}

impl Connection {
    pub(crate) fn client(&self) -> Result<Client, ClientError> {
        binding::client(&self.urls, self.token.setting(), self.ca.setting(), self.timeout())
    }

    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

impl Credential {
    fn setting(&self) -> Setting {
        let source = match (self.file.clone(), self.context.clone()) {
            (Some(file), _) => Source::File(file),
            (None, Some(field)) => Source::Lookup(Arc::new(move || field.read())),
            (None, None) => Source::Fixed,
        };
        Setting { text: self.text.clone(), source }
    }
}

impl ContextField {
    fn read(&self) -> Option<String> {
        let context: Value = serde_json::from_slice(&std::fs::read(&self.file).ok()?).ok()?;

        // The name may have been given to another cluster.
        let urls = context.get("urls")?.as_array()?;
        if !self.urls.iter().all(|url| urls.contains(url)) {
            return None;
        }
        context.get(&self.field)?.as_str().map(str::to_owned)
    }
}
