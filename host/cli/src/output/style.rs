//! Colour. It is added to text that has been escaped, and only for a terminal.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::sync::LazyLock;

use clap::builder::styling::{AnsiColor, Style};

pub(super) const HEADING: Style = Style::new().bold();
const GOOD: Style = AnsiColor::Green.on_default();
const BUSY: Style = AnsiColor::Cyan.on_default();
const DOUBTFUL: Style = AnsiColor::Yellow.on_default();
const BAD: Style = AnsiColor::Red.on_default();

/// The labels that start a line on standard error.
const LABELS: [(&str, Style); 4] = [
    ("error:", BAD.bold()),
    ("warning:", DOUBTFUL.bold()),
    ("note:", HEADING),
    ("next:", BUSY.bold()),
];

/// Whether standard output gets colour.
pub(super) static ON_OUTPUT: LazyLock<bool> =
    LazyLock::new(|| io::stdout().is_terminal() && is_wanted(|name| std::env::var_os(name)));
/// Whether standard error gets colour.
pub(super) static ON_ERROR: LazyLock<bool> =
    LazyLock::new(|| io::stderr().is_terminal() && is_wanted(|name| std::env::var_os(name)));

fn is_wanted(variable: impl Fn(&str) -> Option<OsString>) -> bool {
    variable("NO_COLOR").is_none_or(|value| value.is_empty())
        && variable("TERM").is_some_and(|value| !value.is_empty() && value != "dumb")
}

pub(super) fn paint(text: &str, style: Style) -> String {
    format!("{style}{text}{style:#}")
}

/// Colours the label of a line such as `error: …`.
pub(super) fn paint_label(line: &str) -> String {
    let painted = |(label, style): &(&str, Style)| {
        line.strip_prefix(label).map(|rest| paint(label, *style) + rest)
    };
    LABELS.iter().find_map(painted).unwrap_or_else(|| line.to_owned())
}

/// The colour of a cell, by the name of its column or field. Names that users chose get none.
pub(super) fn of_cell(name: &str, cell: &str) -> Option<Style> {
    if !["state", "status", "result"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
        return None;
    }
    match cell.split([' ', ',', ':']).next()?.to_ascii_lowercase().as_str() {
        "ok" | "up" | "alive" | "ready" | "active" | "completed" => Some(GOOD),
        "leased" | "running" | "starting" | "standby" => Some(BUSY),
        "retrying" | "suspect" | "draining" | "paused" | "cancelled" => Some(DOUBTFUL),
        "failed" | "down" | "dead" | "dead-letter" | "ejected" => Some(BAD),
        _other => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colour_needs_a_capable_terminal_and_no_objection() {
        for (no_color, term, expected) in [
            (None, Some("xterm"), true),
            (Some(""), Some("xterm"), true),
            (Some("0"), Some("xterm"), false),
            (None, Some("dumb"), false),
            (None, None, false),
        ] {
            let variable = |name: &str| {
                let value = if name == "TERM" { term } else { no_color };
                value.map(OsString::from)
            };
            assert_eq!(is_wanted(variable), expected, "{no_color:?} {term:?}");
        }
    }

    #[test]
    fn only_a_leading_label_is_coloured() {
        assert_eq!(paint_label("note: error: x"), "\x1b[1mnote:\x1b[0m error: x");
        assert_eq!(paint_label("an error: x"), "an error: x");
    }
}
