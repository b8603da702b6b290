//! Generates `docs/reference/cli-reference.md` from the commands' definitions, and checks that it
//! is current.

use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;

const RECORD: &str = "QUORATE_RECORD_REFERENCE";

const PREFACE: &str = "\
# Command reference

<!-- Generated from host/cli/src/args. To update: QUORATE_RECORD_REFERENCE=1 cargo test --workspace reference_is_current -->

This page lists every command with its flags. [The command line](cli.md) describes contexts, values,
output and exit codes.
";

/// Makes help text safe for Markdown, outside its code spans.
fn prose(text: &impl ToString) -> String {
    let text = text.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _code => part.to_owned(),
    };
    let text = text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`");
    // clap removes the full stop of a summary.
    if text.is_empty() || text.ends_with(['.', ':', '?']) { text } else { text + "." }
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    items.into_iter().map(|item| format!("`{item}`")).collect::<Vec<_>>().join(", ")
}

fn row(arg: &Arg) -> String {
    let mut names: Vec<String> = arg.get_short().iter().map(|short| format!("-{short}")).collect();
    names.push(arg.to_string());
    names.extend(arg.get_visible_aliases().into_iter().flatten().map(|name| format!("--{name}")));
    let mut text = arg.get_long_help().or(arg.get_help()).map(prose).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let is_listed = !arg.is_hide_possible_values_set();
        let values = values.iter().filter(|value| is_listed && !value.is_hide_set());
        let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy());
        for (label, list) in [
            ("Values", code_list(values.map(|value| value.get_name()))),
            ("Default", code_list(defaults.filter(|value| !value.is_empty()))),
            ("Variable", code_list(arg.get_env().map(|name| name.to_string_lossy()))),
        ] {
            if !list.is_empty() {
                text += &format!(" {label}: {list}.");
            }
        }
    }
    let [names, text] = [code_list(names), text].map(|cell| cell.trim().replace('|', "\\|"));
    format!("| {names} | {text} |\n")
}

fn section(command: &Command, path: &str, page: &mut String) {
    let is_root = !path.contains(' ');
    let level = if path.matches(' ').count() > 1 { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about()).map(prose).unwrap_or_default();
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    *page += &format!("\n{level} {path}\n\n{about}\n\n```text\n{}\n```\n", usage.join("\n"));
    let aliases = code_list(command.get_visible_aliases());
    if !aliases.is_empty() {
        *page += &format!("\nAlias: {aliases}.\n");
    }
    let is_own = |arg: &&Arg| {
        let is_shared = arg.is_global_set() || ["help", "version"].contains(&arg.get_id().as_str());
        !arg.is_hide_set() && (is_root || !is_shared)
    };
    let rows: String = command.get_arguments().filter(is_own).map(row).collect();
    if !rows.is_empty() {
        let heading = if is_root { "Flag of every command" } else { "Argument" };
        *page += &format!("\n| {heading} | Meaning |\n|---|---|\n{rows}");
    }
    let children = command.get_subcommands().filter(|child| !child.is_hide_set());
    let children: Vec<_> =
        children.map(|child| (child, format!("{path} {}", child.get_name()))).collect();
    if !children.is_empty() {
        *page += "\n| Command | Purpose |\n|---|---|\n";
    }
    for (child, path) in &children {
        let about = child.get_about().map(prose).unwrap_or_default().replace('|', "\\|");
        *page += &format!("| [`{}`](#{}) | {about} |\n", child.get_name(), path.replace(' ', "-"));
    }
    if let Some(examples) = command.get_after_help() {
        *page += &format!("\n```text\n{examples}\n```\n");
    }
    for (child, path) in &children {
        section(child, path, page);
    }
}

#[test]
fn reference_is_current() {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let mut page = PREFACE.to_owned();
    section(&command, "quorate", &mut page);
    assert!(
        page.contains("\n### quorate task submit\n") && !page.contains("--max-attempts"),
        "{page}"
    );
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli-reference.md");
    if std::env::var_os(RECORD).is_some() {
        std::fs::write(&file, &page).expect("written");
    }
    assert!(
        std::fs::read_to_string(&file).is_ok_and(|recorded| recorded == page),
        "docs/reference/cli-reference.md is out of date; run `{RECORD}=1 cargo test --workspace reference_is_current`"
    );
}
