//! The origin of a token or a CA, from which a long-running command reads it again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use quorate_client::credentials::{Setting, Source, without_scheme};
use quorate_types::parse;

use super::{Context, store};
use crate::exit::{Exit, fatal};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A flag, a variable or a context without a name.
    #[default]
    Fixed,
    File(PathBuf),
    /// A named context, which a rotation updates.
    Saved {
        name: String,
        urls: Vec<String>,
    },
}

impl Origin {
    pub(super) fn of(saved: &Context) -> Self {
        let named = |name| Self::Saved { name, urls: saved.urls.clone() };
        saved.name.clone().map_or(Self::Fixed, named)
    }

    /// The client's setting for the `field` of `context` that has this origin.
    pub(super) fn setting(
        &self,
        context: &Context,
        field: fn(&Context) -> Option<String>,
    ) -> Setting {
        let source = match self.clone() {
            Self::Fixed => Source::Fixed,
            Self::File(path) => Source::file(&path),
            Self::Saved { name, urls } => Source::Lookup(Arc::new(move || {
                let latest = store::load(&name).ok()?;
                // The name may have been given to another cluster.
                let is_same_cluster = urls.iter().all(|url| latest.urls.contains(url));
                field(&latest).filter(|_text| is_same_cluster)
            })),
        };
        Setting { text: field(context), source }
    }
}

pub(super) fn read_token(file: &Path) -> anyhow::Result<String> {
    let bytes = crate::input::bytes(file).context("cannot read the token file")?;
    let token =
        parse::text(&bytes).and_then(|text| parse::token(without_scheme(&text)).map(str::to_owned));

    token.map_err(|cause| {
        let message = format!("{} does not hold a token: {cause}", file.display());
        fatal(Exit::Usage, message, "check --token-file or QUORATE_TOKEN_FILE")
    })
}
