//! Files that a command reads, where `-` means standard input.

use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use anyhow::Context as _;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::parse;
use serde::de::DeserializeOwned;

use crate::exit::{Exit, fatal};

/// Reads a file unchanged. No request can carry more than a blob, so a larger file is an error.
pub(crate) fn bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = |source: &mut dyn Read| {
        let mut bytes = Vec::new();
        source.take(BLOB_BYTES_MAX + 1).read_to_end(&mut bytes).map(|_count| bytes)
    };
    let bytes = if path == Path::new("-") {
        read(&mut std::io::stdin()).context("cannot read standard input")?
    } else {
        File::open(path).and_then(|mut file| read(&mut file)).map_err(|error| {
            fatal(Exit::NotFound, format!("cannot read {}: {error}", path.display()), "")
        })?
    };
    if bytes.len() as u64 > BLOB_BYTES_MAX {
        let message = format!("{} is larger than the limit of {BLOB_BYTES_MAX} bytes", name(path));
        return Err(fatal(Exit::Usage, message, ""));
    }
    Ok(bytes)
}

/// Whether standard input is a pipe, or a file or socket with unread data. Nothing is read or
/// awaited. An empty pipe counts, because its writer may be slower than this process.
pub(crate) fn stdin_is_redirected() -> bool {
    let Ok(stdin) = std::io::stdin().as_fd().try_clone_to_owned().map(File::from) else {
        return false;
    };
    let has_data = || rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
    let kind = stdin.metadata().map(|metadata| metadata.file_type());
    kind.is_ok_and(|kind| kind.is_fifo() || (kind.is_file() || kind.is_socket()) && has_data())
}

/// Reads a JSON file. The inner error says why the content is not a valid `what`.
pub(crate) fn json<T: DeserializeOwned>(
    path: &Path,
    what: &str,
) -> anyhow::Result<Result<T, String>> {
    let parsed = parse_json(&bytes(path)?);
    Ok(parsed.map_err(|cause| format!("{} is not a valid {what}: {cause}", name(path))))
}

/// Parses JSON as the API does: with or without a byte order mark, and with errors in plain words.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = parse::text(bytes).map_err(|error| error.to_string())?;
    let mut json = serde_json::Deserializer::from_str(&text);
    let value = T::deserialize(parse::strict(&mut json));
    let value = value.and_then(|value| json.end().map(|()| value));
    value.map_err(|error| parse::plain_message(&error.to_string()))
}

fn name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}
