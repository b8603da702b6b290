//! `quorate secret`: sets, lists and removes secrets.

use std::io::IsTerminal as _;
use std::path::Path;

use quorate_types::deployment::DeploymentName;
use quorate_types::parse;
use quorate_types::queue::ScopedName;
use quorate_types::secret::{SecretValue, SecretView, check_variable_name};
use quorate_types::service::Consistency;
use serde_json::json;

use super::{Session, consistency, or_dash, time_text};
use crate::args::secret::{SecretCommand, SecretSetArgs};
use crate::args::strings::Sensitive;
use crate::exit::{Exit, fatal};
use crate::input;
use crate::output::{Table, comma_list, warn};

impl Session<'_> {
    pub(super) async fn secret(&self, cmd: &SecretCommand) -> anyhow::Result<()> {
        match cmd {
            SecretCommand::Set(args) => self.set_secret(args).await,
            SecretCommand::Ls { stale } => {
                let all = self.client.secrets(self.global.namespace(), consistency(*stale)).await?;
                self.output.list(&all, &all.secrets, rows)
            }
            SecretCommand::Rm { name } => {
                let id = self.secret_name(name)?;
                self.client.remove_secret(&id).await?;
                let done = json!({ "namespace": id.namespace, "name": id.name, "removed": true });
                self.output.emit(&done, |_| format!("secret `{}` removed", id.name))
            }
        }
    }

    /// Checks the name here, so that a mistaken `NAME=VALUE` never becomes part of a URL.
    fn secret_name(&self, name: &Sensitive) -> anyhow::Result<ScopedName> {
        check_variable_name(name.expose()).map_err(usage)?;
        Ok(self.scoped_name(name.expose()))
    }

    async fn set_secret(&self, args: &SecretSetArgs) -> anyhow::Result<()> {
        let id = self.secret_name(&args.name)?;
        let value = value_of(args)?;
        if let Some(ending) = stray_ending(value.expose()) {
            warn(format!(
                "the secret's value ends in {ending}, which the agent gets too; if that is a \
                 mistake, remove it and set the secret again"
            ));
        }

        self.client.set_secret(&id, value.expose()).await?;
        let all = self.client.secrets(&id.namespace, Consistency::Linearizable).await?.secrets;
        let Some(secret) = all.into_iter().find(|secret| secret.name == id.name) else {
            let message = format!("secret `{}` was removed meanwhile", id.name);
            return Err(fatal(Exit::Conflict, message, "quorate audit ls"));
        };
        if !args.no_wait {
            for name in &secret.deployments {
                self.await_revision(&DeploymentName::new(&id.namespace, name)).await?;
            }
        }
        self.output.emit(&secret, |secret| {
            let users = users(secret).map_or(String::new(), |users| format!("; used by {users}"));
            format!("secret `{}` is set{users}", secret.name)
        })
    }
}

fn usage(error: impl ToString) -> anyhow::Error {
    fatal(Exit::Usage, error.to_string(), "quorate secret set --help")
}

fn value_of(args: &SecretSetArgs) -> anyhow::Result<SecretValue> {
    let file = match (args.value.as_ref().map(Sensitive::expose), &args.file) {
        (_, Some(file)) => file,
        (None, None) if std::io::stdin().is_terminal() => {
            return Err(usage("the secret needs a value; pipe it in, or pass --file"));
        }
        (None | Some("-"), None) => Path::new("-"),
        (Some(value), None) => return SecretValue::new(value.as_bytes()).map_err(usage),
    };
    let bytes = input::secret_bytes(file, "--file")?;
    let text = parse::text(&bytes).map_err(usage)?;
    SecretValue::new(without_line_ending(&text).as_bytes()).map_err(usage)
}

/// `echo` and editors end a token with a newline. Text of several lines, such as PEM, needs its own.
fn without_line_ending(text: &str) -> &str {
    let mut lines = text.lines();
    lines.next().filter(|_first| lines.next().is_none()).unwrap_or(text)
}

/// Describes whitespace at the end of a value. No command could show it once the value is stored.
fn stray_ending(value: &str) -> Option<&'static str> {
    let last_line = value.lines().next_back()?;
    let is_one_line = value.lines().count() == 1;

    if last_line.trim().is_empty() {
        Some("a blank line")
    } else if value.trim_end_matches('\n').ends_with('\r') {
        Some("a carriage return")
    } else if is_one_line && value.trim_end() != value {
        Some("whitespace")
    } else {
        None
    }
}

fn users(secret: &SecretView) -> Option<String> {
    (!secret.deployments.is_empty()).then(|| comma_list(&secret.deployments))
}

fn rows(secrets: &[SecretView]) -> Table {
    let mut table = Table::new(&["NAME", "UPDATED", "DEPLOYMENTS"]);
    for secret in secrets {
        table.row([secret.name.clone(), time_text(secret.updated), or_dash(users(secret))]);
        if !secret.decryptable {
            table.note(format!(
                "`{}` was set under another cluster secret; set it again",
                secret.name
            ));
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::{stray_ending, without_line_ending};

    #[test]
    fn whitespace_that_stays_at_the_end_of_a_file_is_reported() {
        for (file, ending) in [
            ("key\n\n", Some("a blank line")),
            ("key\r\n\r\n", Some("a blank line")),
            ("key\n ", Some("a blank line")),
            ("key\r", Some("a carriage return")),
            ("two\r\nlines\r\n", Some("a carriage return")),
            ("key \n", Some("whitespace")),
            ("key", None),
            ("key\n", None),
            ("key\r\n", None),
            ("two\nlines\n", None),
        ] {
            assert_eq!(stray_ending(without_line_ending(file)), ending, "{file:?}");
        }
    }
}
