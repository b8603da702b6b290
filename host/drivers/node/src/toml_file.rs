//! Reads the TOML files that people write. Size and nesting are limited, an unknown key is an error
//! with a suggestion, and every error names the file, the line and the key.

use std::cell::Cell;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use quorate_types::parse::{self, FieldNames, NESTING_MAX};
use quorate_types::suggest::closest_match;
use quorate_types::text::escaped;
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

/// The largest TOML file. A config with 64 members and a thousand agents needs a fifth of this.
pub const BYTES_MAX: usize = 1 << 20;

/// An unusable TOML file.
#[derive(Debug, thiserror::Error)]
#[error(
    "{}{}: {}",
    escaped(&file.to_string_lossy()),
    line.map(|line| format!(":{line}")).unwrap_or_default(),
    escaped(cause)
)]
pub struct TomlError {
    file: PathBuf,
    line: Option<usize>,
    cause: String,
    is_not_found: bool,
}

impl TomlError {
    fn new(file: &Path, cause: String) -> Self {
        Self { file: file.to_owned(), line: None, cause, is_not_found: false }
    }

    /// Whether the file does not exist.
    pub const fn is_not_found(&self) -> bool {
        self.is_not_found
    }
}

/// Reads and deserializes a file.
pub fn read<T: DeserializeOwned>(file: &Path) -> Result<T, TomlError> {
    parse(file, &read_text(file)?)
}

/// Reads a text file of at most [`BYTES_MAX`] bytes.
pub fn read_text(file: &Path) -> Result<String, TomlError> {
    let mut bytes = Vec::new();
    let read =
        File::open(file).and_then(|it| it.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| TomlError {
        is_not_found: error.kind() == ErrorKind::NotFound,
        ..TomlError::new(file, format!("cannot read the file: {error}"))
    })?;
    check_size(file, bytes.len())?;
    parse::text(&bytes).map(String::from).map_err(|error| TomlError::new(file, error.to_string()))
}

fn check_size(file: &Path, bytes: usize) -> Result<(), TomlError> {
    if bytes > BYTES_MAX {
        return Err(TomlError::new(file, "the file is larger than the limit of 1 MiB".to_owned()));
    }
    Ok(())
}

/// Deserializes `text`. The path only appears in errors.
pub fn parse<T: DeserializeOwned>(file: &Path, text: &str) -> Result<T, TomlError> {
    parse_with(file, text, &[])
}

/// A value for `table.key` that takes precedence over the file's.
#[derive(Clone, Debug)]
pub struct Override {
    /// The flag or environment variable that gave the value. Errors name it.
    pub source: String,
    /// The table's name.
    pub table: &'static str,
    /// The key's name.
    pub key: &'static str,
    /// The value, as text.
    pub value: String,
}

/// Like [`parse()`], but applies `overrides`, of which the last for a key wins.
pub(crate) fn parse_with<T: DeserializeOwned>(
    file: &Path,
    text: &str,
    overrides: &[Override],
) -> Result<T, TomlError> {
    check_size(file, text.len())?;
    deserialize(file, text, overrides)
}

/// Like [`parse()`], for a text whose size the caller has limited.
pub fn parse_large<T: DeserializeOwned>(file: &Path, text: &str) -> Result<T, TomlError> {
    deserialize(file, text, &[])
}

fn deserialize<T: DeserializeOwned>(
    file: &Path,
    text: &str,
    overrides: &[Override],
) -> Result<T, TomlError> {
    let source = Source { file, text, overrides };
    let mut table = source.table()?;
    // Each override gets an offset beyond the text, by which an error finds it again.
    for (offset, given) in (source.text.len() + 1..).zip(overrides) {
        let name = |name: &'static str| Spanned::new(offset..offset, name.into());
        let empty = || Spanned::new(offset..offset, DeValue::Table(DeTable::new()));
        let section = table.get_mut().entry(name(given.table)).or_insert_with(empty);
        if let DeValue::Table(section) = section.get_mut() {
            let value = DeValue::String(given.value.clone().into());
            section.insert(name(given.key), Spanned::new(offset..offset + 1, value));
        }
    }
    let (fields, mut unknown) = (Cell::new(FieldNames::default()), None);
    let input = parse::strict(Deserializer::from(table.clone())).noting_fields(&fields);
    let result = serde_ignored::deserialize(input, |path| {
        unknown.get_or_insert_with(|| (segments(&path), fields.get()));
    });
    let root = Spanned::new(table.span(), DeValue::Table(table.into_inner()));
    // A misspelt key also causes a "missing field" error, which would help less.
    match unknown {
        Some((path, known)) => Err(source.unknown_key(&root, &path, known)),
        None => result.map_err(|error| source.invalid_value(&root, &error)),
    }
}

type Value<'a> = Spanned<DeValue<'a>>;

struct Source<'a> {
    file: &'a Path,
    text: &'a str,
    overrides: &'a [Override],
}

impl<'a> Source<'a> {
    fn error(&self, offset: Option<usize>, cause: String) -> TomlError {
        let beyond = offset.and_then(|offset| offset.checked_sub(self.text.len() + 1));
        let cause = match beyond.and_then(|index| self.overrides.get(index)) {
            Some(given) => format!("with {}: {cause}", given.source),
            None => cause,
        };
        let before = offset.and_then(|offset| self.text.as_bytes().get(..offset));
        let line = before.map(|before| before.split(|byte| *byte == b'\n').count());
        TomlError { line, ..TomlError::new(self.file, cause) }
    }

    fn table(&self) -> Result<Spanned<DeTable<'a>>, TomlError> {
        let too_deep = || format!("tables and arrays are nested deeper than {NESTING_MAX} levels");
        let table = DeTable::parse(self.text).map_err(|error| {
            let offset = error.span().map(|span| span.start);
            // The parser has a higher limit of its own.
            let is_deep = error.message().contains("recurs");
            let cause = if is_deep { too_deep() } else { self.syntax(offset, error.message()) };
            self.error(offset, cause)
        })?;
        let mut values = table.get_ref().values();
        match values.find_map(|value| nested_beyond(value, NESTING_MAX - 1)) {
            Some(offset) => Err(self.error(Some(offset), too_deep())),
            None => Ok(table),
        }
    }

    fn syntax(&self, offset: Option<usize>, message: &str) -> String {
        let before = offset.and_then(|offset| self.text.get(..offset)).unwrap_or_default();
        let start = before.rfind('\n').map_or(0, |at| at + 1);
        let line = self.text[start..].lines().next().unwrap_or_default();
        let hint = if line.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}']) {
            "; replace the typographic quotes with straight ones"
        } else if line.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{3000}', '\u{feff}']) {
            "; the line contains an invisible character, such as a no-break space"
        } else if line.contains('\0') {
            "; save the file as UTF-8"
        } else {
            ""
        };
        format!("invalid TOML at column {}: {message}{hint}", before[start..].chars().count() + 1)
    }

    fn unknown_key(&self, root: &Value<'_>, path: &[String], known: FieldNames) -> TomlError {
        let found = find(root, 0..0, &mut Vec::new(), &|at, _key, _value| at == path);
        let (name, parents) = path.split_last().map_or(("", path), |(name, rest)| (name, rest));
        let hint = match closest_match(name, known.iter().copied()) {
            Some(name) => format!("did you mean `{}`?", dotted(parents, Some(name))),
            None => format!("valid keys are: {}", known.join(", ")),
        };
        self.error(found, format!("unknown key `{}`; {hint}", dotted(parents, Some(name))))
    }

    fn invalid_value(&self, root: &Value<'_>, error: &toml::de::Error) -> TomlError {
        let mut cause = parse::plain_message(error.message())
            .replace("expected an object", "expected a table")
            .replace("invalid type: object", "invalid type: table")
            .replace("wanted string or table", "invalid type, expected the name of a choice")
            .replace("missing field `", "missing key `")
            .replace("unknown field `", "unknown key `");
        let (span, mut path) = (error.span(), Vec::new());
        let is_here = |at: &[String], key: Range<usize>, value: Range<usize>| {
            !at.is_empty() && (span == Some(key) || span == Some(value))
        };
        if find(root, 0..0, &mut path, &is_here).is_some() {
            let key = dotted(&path, None);
            if cause == "invalid type: table, expected an array" {
                cause += &format!("; for a list of tables, write [[{key}]]");
            } else if cause == "invalid type: array, expected a table" && path.len() == 1 {
                cause += &format!("; write [{key}], once");
            }
            cause = format!("`{key}`: {cause}");
        }
        self.error(span.map(|span| span.start), cause)
    }
}

/// Returns the offset of a table or array below the first `levels` levels, if there is one.
fn nested_beyond(value: &Value<'_>, levels: usize) -> Option<usize> {
    let deeper = |child| nested_beyond(child, levels - 1);
    match (value.get_ref().as_table(), value.get_ref().as_array()) {
        (None, None) => None,
        _ if levels == 0 => Some(value.span().start),
        (Some(table), _) => table.values().find_map(deeper),
        (_, Some(array)) => array.iter().find_map(deeper),
    }
}

/// A test of a value's path, its key's span and its own span.
type Matcher<'a> = &'a dyn Fn(&[String], Range<usize>, Range<usize>) -> bool;

/// Returns the offset of the first matching value's key, and leaves the value's path in `path`.
fn find(
    value: &Value<'_>,
    key: Range<usize>,
    path: &mut Vec<String>,
    matches: Matcher<'_>,
) -> Option<usize> {
    if matches(path, key.clone(), value.span()) {
        return Some(key.start);
    }
    let entries = value.get_ref().as_table().into_iter().flat_map(|table| table.iter());
    let entries = entries.map(|(key, child)| (key.get_ref().to_string(), key.span(), child));
    let items = value.get_ref().as_array().into_iter().flat_map(|array| array.iter().enumerate());
    let items = items.map(|(index, child)| (index.to_string(), child.span(), child));
    entries.chain(items).find_map(|(name, key, child)| {
        path.push(name);
        find(child, key, path, matches).or_else(|| {
            path.pop();
            None
        })
    })
}

fn segments(path: &serde_ignored::Path<'_>) -> Vec<String> {
    use serde_ignored::Path as Step;
    match path {
        Step::Root => Vec::new(),
        Step::Seq { parent, index } => [segments(parent), vec![index.to_string()]].concat(),
        Step::Map { parent, key } => [segments(parent), vec![key.clone()]].concat(),
        Step::Some { parent }
        | Step::NewtypeStruct { parent }
        | Step::NewtypeVariant { parent } => segments(parent),
    }
}

/// Formats a key as `table.key`. Array indexes are left out, because the line tells them.
fn dotted(path: &[String], last: Option<&str>) -> String {
    let names = path.iter().map(String::as_str).filter(|name| name.parse::<usize>().is_err());
    names.chain(last).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Document {
        server: Option<Server>,
        peer: Vec<Server>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Server {
        port: u16,
    }

    fn refused(text: &str) -> String {
        parse::<Document>(Path::new("a.toml"), text).expect_err(text).to_string()
    }

    #[test]
    fn errors_name_file_line_key_and_cause() {
        for (text, expected) in [
            (
                "[[peer]]\nport = 1\n[[peer]]\nprot = 2",
                "a.toml:4: unknown key `peer.prot`; did you mean `peer.port`?",
            ),
            (
                "[server]\nport = 1\n[other]",
                "a.toml:3: unknown key `other`; valid keys are: server",
            ),
            ("[server]\r\n\r\nport = -1", "a.toml:3: `server.port`: invalid value: integer `-1`"),
            ("\n[server]", "a.toml:2: `server`: missing key `port`"),
            ("server = [80]", "a.toml:1: `server`: invalid type: array, expected a table"),
            ("peer = [[80]]", "a.toml:1: `peer`: invalid type: array, expected a table"),
            ("[[server]]\nport = 1", "write [server], once"),
            ("[peer]\nport = 1", "write [[peer]]"),
            ("\n\nport =", "a.toml:3: invalid TOML at column"),
            ("a = \u{201c}b\u{201d}", "typographic quotes"),
            ("\"a\\nb\" = 1", "unknown key `a\\nb`"),
        ] {
            let message = refused(text);
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn nesting_is_limited_in_every_form() {
        let forms: [fn(usize) -> String; 3] = [
            |levels| format!("a = {}{}", "[".repeat(levels - 1), "]".repeat(levels - 1)),
            |levels| format!("a = {}1{}", "{a = ".repeat(levels - 1), "}".repeat(levels - 1)),
            |levels| format!("{} = 1", vec!["a"; levels].join(".")),
        ];
        for form in forms {
            parse::<toml::Table>(Path::new("a.toml"), &form(NESTING_MAX)).expect("at the limit");
            for levels in [NESTING_MAX + 1, 100_000] {
                let message = refused(&form(levels));
                assert!(message.contains("deeper than 64 levels"), "{levels}: {message}");
            }
        }
    }

    #[test]
    fn files_are_decoded_and_limited_in_size() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("a.toml");
        assert!(read::<Document>(&file).expect_err("missing").is_not_found());
        let text = "\u{feff}[server]\r\nport = 7\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let largest = text.to_owned() + &"#".repeat(BYTES_MAX - text.len());
        for bytes in [text.as_bytes(), &utf16, largest.as_bytes()] {
            std::fs::write(&file, bytes).expect("writable");
            assert_eq!(read::<Document>(&file).expect("valid").server, Some(Server { port: 7 }));
        }
        std::fs::write(&file, largest + "#").expect("writable");
        let message = read::<Document>(&file).expect_err("too large").to_string();
        assert!(message.ends_with("larger than the limit of 1 MiB"), "{message}");
    }
}
