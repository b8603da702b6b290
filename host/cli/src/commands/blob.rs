//! `quorate blob`: stores and fetches content by its SHA-256.

use std::path::Path;

use anyhow::Context as _;
use quorate_types::http::Stored;
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, Payload};
use serde::Serialize;

use super::Session;
use super::upload::upload_in;
use crate::args::blob::BlobCommand;
use crate::exit::{Exit, fatal};
use crate::{input, output};

#[derive(Serialize)]
struct Blob {
    #[serde(flatten)]
    stored: Stored,
    content: Payload,
}

impl Session<'_> {
    pub(super) async fn blob(&self, cmd: &BlobCommand) -> anyhow::Result<()> {
        match cmd {
            BlobCommand::Put { file } => {
                let content = input::bytes(file)?.into();
                let stored =
                    upload_in(&self.client, self.global.given_namespace(), content).await?;
                self.output.emit(&stored, |stored| stored.sha256.to_string())
            }
            BlobCommand::Get { sha256, file } => self.fetch_blob(*sha256, file.as_deref()).await,
        }
    }

    async fn fetch_blob(&self, sha256: Digest, file: Option<&Path>) -> anyhow::Result<()> {
        let content = match self.client.get_blob(sha256).await {
            Err(error) if error.kind() == Some(ProblemKind::NotFound) => {
                let next = "check the digest and the token's namespaces, or store the file again \
                            with `quorate blob put`";
                return Err(fatal(Exit::NotFound, format!("blob {sha256} does not exist"), next));
            }
            fetched => fetched?,
        };
        let stored = Stored { sha256, size: u64::try_from(content.len())? };
        match file {
            Some(path) if path == Path::new("-") => output::raw(&content),
            Some(path) => {
                let name = path.display();
                std::fs::write(path, &content).with_context(|| format!("cannot write {name}"))?;
                self.output.emit(&stored, |stored| format!("{} B written to {name}", stored.size))
            }
            None if self.output.is_json() => {
                let blob = Blob { stored, content: Payload::Inline(content) };
                self.output.emit(&blob, |_blob| String::new())
            }
            None if !output::is_terminal() => output::raw(&content),
            None => match std::str::from_utf8(&content) {
                Ok(text) => self.output.info_lines(text.lines()),
                Err(_binary) => Err(fatal(
                    Exit::Usage,
                    format!("blob {} is not text, and the output is a terminal", sha256.short()),
                    "redirect the output, or pass --file FILE",
                )),
            },
        }
    }
}
