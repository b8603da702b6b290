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
    let check_size = |size: u64| {
        if size <= BLOB_BYTES_MAX {
            return Ok(());
        }
        let message = format!("{} is larger than the limit of {BLOB_BYTES_MAX} bytes", name(path));
        Err(fatal(Exit::Usage, message, ""))
    };

    let bytes = if path == Path::new("-") {
        read(&mut std::io::stdin()).context("cannot read standard input")?
    } else {
        check_size(path.metadata().map_or(0, |metadata| metadata.len()))?;
        File::open(path).and_then(|mut file| read(&mut file)).map_err(|error| {
            fatal(Exit::NotFound, format!("cannot read {}: {error}", path.display()), "")
        })?
    };
    // The size of a pipe or a device is known only now.
    check_size(bytes.len() as u64)?;
    Ok(bytes)
}

/// Like [`bytes`], for the file of a secret. A path that does not exist is not printed, because it
/// may be the secret itself.
pub(crate) fn secret_bytes(path: &Path, flag: &str) -> anyhow::Result<Vec<u8>> {
    if path != Path::new("-")
        && let Err(error) = path.metadata()
    {
        let message = format!("cannot read the file that {flag} names: {error}");
        let next = format!("pass the path of a file to {flag}, and not its content");
        return Err(fatal(Exit::NotFound, message, next));
    }
    bytes(path)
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
    value.map_err(|error| match syntax_cause(&text, &error) {
        Some(cause) => format!("{cause} at line {}", error.line()),
        None if parse::trim(&text).is_empty() => "it is empty".to_owned(),
        None => parse::plain_message(&error.to_string()),
    })
}

/// Names the mistakes for which the parser only says what it expected. The file may hold a token,
/// so none of its text is quoted.
fn syntax_cause(text: &str, error: &serde_json::Error) -> Option<&'static str> {
    const CAUSES: [(&[&str], &str); 5] = [
        (&["```"], "remove the Markdown code fence"),
        (&["//", "/*", "#"], "JSON has no comments; remove the one"),
        (&["'", "\u{201c}"], "JSON needs straight double quotes"),
        (&["NaN", "Infinity"], "JSON has no NaN or Infinity; write a number"),
        (&["null"], "unexpected null"),
    ];
    let line = text.split('\n').nth(error.line().checked_sub(1)?)?;
    let rest = line.get(error.column().checked_sub(1)?..).filter(|_rest| error.is_syntax())?;
    let found =
        CAUSES.iter().find(|(starts, _cause)| starts.iter().any(|it| rest.starts_with(*it)));
    found.map(|(_starts, cause)| *cause)
}

pub(crate) fn name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

#[cfg(test)]
mod tests {
    use quorate_types::kv::Txn;

    use super::parse_json;

    #[test]
    fn error_names_the_cause_of_invalid_json() {
        for (text, cause) in [
            (" \r\n", "it is empty"),
            ("```json\n{}\n```", "remove the Markdown code fence at line 1"),
            ("{\r\n  // none\r\n}", "JSON has no comments; remove the one at line 2"),
            ("{'then': []}", "JSON needs straight double quotes at line 1"),
            (r#"{"then": NaN}"#, "JSON has no NaN or Infinity; write a number at line 1"),
            (r#"{"compare": [{"key": "a/b", "is": null}]}"#, "unexpected null at line 1"),
            (r#"{"then": [],}"#, "trailing comma at line 1 column 13"),
        ] {
            assert_eq!(parse_json::<Txn>(text.as_bytes()).map(drop), Err(cause.to_owned()));
        }
    }
}
