//! Keeps secrets out of usage errors. clap quotes the word that it cannot parse, which may be the
//! second half of an unquoted secret, or a secret that starts with `-`.

use std::any::TypeId;
use std::ffi::OsString;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::strings::Sensitive;

pub(super) const HIDDEN: &str = "[hidden]";
/// Any word on a command line with this subcommand may be a secret.
pub(super) const SECRET_COMMAND: &str = "secret";

const TIP: &str = "the text is hidden because it may be a secret; quote a value that has spaces, \
                   and put `--` before one that starts with `-`";

/// Replaces the text that `error` quotes from the command line, if that may be part of a secret.
pub(super) fn hide_secrets(
    error: clap::Error,
    definition: &Command,
    arguments: &[OsString],
) -> clap::Error {
    let quoted = quoted_context(error.kind());
    let text = error.get(quoted).map(ToString::to_string).unwrap_or_default();
    let words: Vec<String> =
        arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    if text.is_empty() || !may_be_secret(&text, &words, definition) {
        return error;
    }

    // A value parser's message may quote the text again, and only a new error is without it.
    let mut hidden = clap::Error::new(error.kind()).with_cmd(definition);
    for (kind, value) in error.context() {
        hidden.insert(kind, value.clone());
    }
    hidden.insert(quoted, ContextValue::String(HIDDEN.to_owned()));
    // clap's own tips quote the text too.
    hidden.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(TIP)]));
    hidden
}

/// The part of an error's context that holds the user's text.
fn quoted_context(kind: ErrorKind) -> ContextKind {
    if kind == ErrorKind::UnknownArgument {
        ContextKind::InvalidArg
    } else if matches!(kind, ErrorKind::InvalidSubcommand | ErrorKind::ArgumentConflict) {
        ContextKind::InvalidSubcommand
    } else {
        ContextKind::InvalidValue
    }
}

fn may_be_secret(text: &str, words: &[String], definition: &Command) -> bool {
    if words.iter().any(|word| word == SECRET_COMMAND) {
        return true;
    }

    let flags = sensitive_flags(definition);
    let mut expects_value = false;
    let mut follows_value = false;
    for word in words {
        // A value without quotes may go on until the next flag or command.
        follows_value &= !word.starts_with('-') && definition.find_subcommand(word).is_none();
        follows_value |= expects_value;
        // Of a word that looks like a flag, clap quotes only the start.
        let is_quoted = word == text || (text.starts_with('-') && word.starts_with(text));
        if follows_value && is_quoted {
            return true;
        }

        let flag = word.split('=').next().unwrap_or_default();
        let is_sensitive = flags.iter().any(|known| known == flag);
        expects_value = is_sensitive && flag == word;
        follows_value |= is_sensitive;
    }
    false
}

/// The flags of `command` and its subcommands whose values are [`Sensitive`].
fn sensitive_flags(command: &Command) -> Vec<String> {
    let own = command
        .get_arguments()
        .filter(|arg| arg.get_value_parser().type_id() == TypeId::of::<Sensitive>())
        .filter_map(|arg| arg.get_long())
        .map(|long| format!("--{long}"));
    own.chain(command.get_subcommands().flat_map(sensitive_flags)).collect()
}
