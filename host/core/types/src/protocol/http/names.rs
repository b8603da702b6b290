//! Names that are valid but probably not what their author meant, and names in URL paths.

use std::borrow::Cow;

use crate::error::RequestError;
use crate::task::TaskSpec;
use crate::workflow::{EntryKind, JournalPage, Waiting};

/// The awaited signals that a warning names.
const SIGNALS_NAMED_MAX: usize = 3;

/// Explains why a capability will probably match nothing. Capabilities are compared exactly.
pub fn capability_warning(capability: &str) -> Option<String> {
    let is_invisible = |c: char| {
        c.is_control() || matches!(c, '\u{a0}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    let cause = if capability.contains([',', ';']) {
        let separator = if capability.contains(',') { "comma" } else { "semicolon" };
        format!("contains a {separator}, so it is one name and not a list; give each separately")
    } else if capability.trim() != capability {
        "has leading or trailing whitespace, which is part of the name; remove the spaces"
            .to_owned()
    } else if capability.contains(is_invisible) {
        "contains an invisible character, which is part of the name".to_owned()
    } else if capability.starts_with(['"', '\'', '[']) {
        "starts with a quote or bracket, which is part of the name".to_owned()
    } else if capability.contains(char::is_whitespace) {
        "contains a space, so it is one name and not a list; give each separately".to_owned()
    } else {
        return None;
    };
    Some(format!("capability {capability:?} {cause}"))
}

/// Explains why `NAME=VALUE` or `NAME` is probably not the label or selector that was meant.
pub fn label_warning(label: &str) -> Option<String> {
    let (name, value) = label.split_once('=').unwrap_or((label, ""));
    let cause = if label.contains(',') {
        "contains a comma, so it is one label and not a list; give each separately"
    } else if name.ends_with('!') || value.starts_with('=') {
        "has an operator, which is part of its name or value; write NAME=VALUE"
    } else if name.trim() != name || value.trim() != value {
        "has whitespace around its name or value, which is part of it; remove the spaces"
    } else {
        return None;
    };
    Some(format!("label {label:?} {cause}"))
}

/// Warns of a key or lock name with a `.` or `..` segment, which URL libraries remove from a path.
pub fn key_warning(key: &str) -> Option<String> {
    let segment = key.split('/').find(|segment| is_dots(segment))?;
    let escaped = path_segment(key).replace('%', "%25").replace('/', "%2F");
    Some(format!(
        "{key:?} has a `{segment}` segment, which HTTP clients remove from a URL; in a URL, \
         write it as {escaped:?}"
    ))
}

/// Warns of a signal to a suspended task that waits for other signals. `journal` is the first page
/// of the task's journal before the signal, if the caller has read it.
///
/// Only a whole journal tells signals from children and sleeps, during which an early signal is
/// ordinary. Without one, the warning is for a name that differs only in case or padding.
pub fn signal_warning(
    name: &str,
    waiting: &Waiting,
    journal: Option<&JournalPage>,
) -> Option<String> {
    let awaited: Vec<&String> = match journal.filter(|page| !page.more) {
        Some(page) => {
            // The task has asked for this signal, or the signal is a repeat.
            if page.entries.iter().any(|entry| entry.name == name) {
                return None;
            }
            let signals = page.entries.iter().filter(|entry| entry.kind == EntryKind::Signal);
            signals.filter(|entry| entry.settled.is_none()).map(|entry| &entry.name).collect()
        }
        None => {
            let is_similar = |other: &&String| other.trim().eq_ignore_ascii_case(name.trim());
            waiting.on.iter().filter(is_similar).collect()
        }
    };
    if awaited.is_empty() || awaited.iter().any(|other| other.as_str() == name) {
        return None;
    }

    let named = awaited.iter().take(SIGNALS_NAMED_MAX).map(|other| format!("{other:?}"));
    let named = named.collect::<Vec<_>>().join(", ");
    let rest = if awaited.len() > SIGNALS_NAMED_MAX { " and others" } else { "" };
    Some(format!(
        "the task waits for {named}{rest}, not for {name:?}; the signal is stored, but stays unread \
         until the task asks for that exact name"
    ))
}

/// A name as one segment of a URL path, before percent-encoding. With its slashes encoded as `%2F`,
/// a name has no dot segment unless it is one, and then it gets a leading slash.
pub fn path_segment(name: &str) -> Cow<'_, str> {
    if is_dots(name) { format!("/{name}").into() } else { name.into() }
}

/// The inverse of [`path_segment`], for a decoded segment.
pub fn name_of_segment(segment: &str) -> &str {
    segment.strip_prefix('/').filter(|name| is_dots(name)).unwrap_or(segment)
}

/// Refuses a new name that [`name_of_segment`] would read as another, so that no client could get or
/// remove its resource. Only the API checks this, because stored logs may hold such names.
pub fn check_addressable(what: &str, name: &str) -> Result<(), RequestError> {
    let read = name_of_segment(name);
    if read == name {
        return Ok(());
    }
    Err(RequestError::Invalid(format!(
        "{what} is `{name}`, which a URL reads as `{read}`; use another name"
    )))
}

/// Applies [`check_addressable`] to each name of a task that can be part of a path.
pub fn check_task_addressable(task: &TaskSpec) -> Result<(), RequestError> {
    if let Some(session) = &task.session {
        check_addressable("the session's name", &session.name)?;
    }
    check_addressable("the queue", &task.queue)?;
    task.capabilities.iter().try_for_each(|name| check_addressable("a capability", name))
}

fn is_dots(segment: &str) -> bool {
    matches!(segment, "." | "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_in_the_syntax_of_another_tool_gets_a_warning() {
        for (label, cause) in [
            ("a=1,b=2", "\"a=1,b=2\" contains a comma"),
            ("a,b", "comma"),
            ("a!=1", "operator"),
            ("a==1", "operator"),
            ("a = 1", "whitespace"),
        ] {
            assert!(label_warning(label).is_some_and(|text| text.contains(cause)), "{label}");
        }
        for usual in ["a", "a=", "a=1", "title=two words", "sum=YQ=="] {
            assert_eq!(label_warning(usual), None);
        }
    }

    #[test]
    fn warning_names_the_cause_and_shows_the_exact_capability() {
        for (capability, cause) in [
            ("x,y", "\"x,y\" contains a comma"),
            (" a ", "\" a \" has leading or trailing whitespace"),
            ("a\r", "\"a\\r\" has leading or trailing whitespace"),
            ("\u{feff}a", "\"\\u{feff}a\" contains an invisible character"),
            ("'a'", "starts with a quote"),
            ("x y", "contains a space"),
        ] {
            let warning = capability_warning(capability).expect("a warning");
            assert!(warning.contains(cause), "{warning}");
        }
        for usual in ["echo", "gpu:a100", "lang=rust", "größe", "a.b/c-d_e"] {
            assert_eq!(capability_warning(usual), None);
        }
    }

    #[test]
    fn dot_segments_have_an_escaped_form() {
        for (key, escaped) in [("a/../b", "a%2F..%2Fb"), ("..", "%2F.."), ("a/.", "a%2F.")] {
            assert!(key_warning(key).is_some_and(|warning| warning.contains(escaped)), "{key}");
            assert_eq!(name_of_segment(&path_segment(key)), key);
        }
        assert_eq!((key_warning("a/.b/..."), name_of_segment("/a")), (None, "/a"));
    }
}
