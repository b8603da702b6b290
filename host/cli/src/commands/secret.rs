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
use crate::exit::{Exit, fatal};
use crate::input;
use crate::output::{Table, comma_list};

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
                let done = json!({ "namespace": id.namespace, "name": name, "removed": true });
                self.output.emit(&done, |_| format!("secret `{name}` removed"))
            }
        }
    }

    /// Checks the name here, so that a mistaken `NAME=VALUE` never becomes part of a URL.
    fn secret_name(&self, name: &str) -> anyhow::Result<ScopedName> {
        check_variable_name(name).map_err(usage)?;
        Ok(self.scoped_name(name))
    }

    async fn set_secret(&self, args: &SecretSetArgs) -> anyhow::Result<()> {
        let id = self.secret_name(&args.name)?;
        self.client.set_secret(&id, value_of(args)?.expose()).await?;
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
    let file = match (args.value.as_deref(), &args.file) {
        (_, Some(file)) => file,
        (None, None) if std::io::stdin().is_terminal() => {
            return Err(usage("the secret needs a value; pipe it in, or pass --file"));
        }
        (None | Some("-"), None) => Path::new("-"),
        (Some(value), None) => return SecretValue::new(value.as_bytes()).map_err(usage),
    };
    let bytes = input::bytes(file)?;
    let text = parse::text(&bytes).map_err(usage)?;
    SecretValue::new(without_line_ending(&text).as_bytes()).map_err(usage)
}

/// `echo` and editors end a token with a newline. Text of several lines, such as PEM, needs its own.
fn without_line_ending(text: &str) -> &str {
    let mut lines = text.lines();
    lines.next().filter(|_first| lines.next().is_none()).unwrap_or(text)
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
