//! Lists the commands by purpose in `quorate --help`. clap has only one heading for subcommands.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Try it", &["dev", "demo"]),
    (
        "Tasks, workflows, sessions and calls",
        &["task", "session", "call", "queue", "quota", "schedule", "blob", "mcp"],
    ),
    ("Agents, policies and plugins", &["agent", "secret", "policy", "plugin", "sim"]),
    ("Coordination", &["kv", "lock", "elect", "gossip", "swarm", "decide", "bft"]),
    ("Set up a cluster", &["node", "member", "token", "namespace", "apply", "export"]),
    ("Operate a cluster", &["doctor", "cluster", "events", "audit", "bench", "storage"]),
    ("The command line", &["context", "completion", "man"]),
];

/// Replaces the list of commands in the root's help.
pub(super) fn with_grouped_help(root: Command) -> Command {
    let style = *root.get_styles().get_header();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut listing = String::new();
    for (heading, names) in GROUPS {
        listing += &format!("\n{style}{heading}:{style:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            listing += &format!("  {name:width$}  {about}\n");
        }
    }

    let start = "{about-with-newline}\n{usage-heading} {usage}\n";
    root.help_template(format!(
        "{start}{listing}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Cli::definition();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_heading, names)| *names).copied().collect();

        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn help_starts_with_dev_and_mentions_workflows() {
        let help = Cli::definition().render_help().to_string();

        assert!(help.contains("<COMMAND>\n\nTry it:\n  dev "), "{help}");
        for expected in ["workflows", "--url <URL>", "Exit codes:"] {
            assert!(help.contains(expected), "{help}");
        }
    }
}
