//! `quorate token`: creates, lists and revokes API tokens.

use quorate_types::access::{TokenDetail, TokenInfo};
use quorate_types::http::{Issued, Tokens};
use serde_json::json;

use super::{Session, now, time_text};
use crate::args::access::{CreateTokenArgs, TokenCommand};
use crate::args::strings::to_strings;
use crate::output::{Table, comma_list, notice};

impl Session<'_> {
    pub(super) async fn token(&self, cmd: &TokenCommand) -> anyhow::Result<()> {
        match cmd {
            TokenCommand::Create(args) => self.create_token(args).await,
            TokenCommand::Ls => {
                let mut tokens = self.client.token_details().await?;
                if let Some(namespace) = self.global.given_namespace() {
                    tokens.retain(|token| token.info.allows(namespace));
                }
                let all = Tokens { tokens };
                self.output.list(&all, &all.tokens, rows)
            }
            TokenCommand::Revoke { name } => {
                self.client.revoke_token(name).await?;
                let revoked = json!({ "name": name, "revoked": true });
                self.output.emit(&revoked, |_| format!("token {name} revoked"))
            }
        }
    }

    async fn create_token(&self, args: &CreateTokenArgs) -> anyhow::Result<()> {
        let CreateTokenArgs { name, role, backup_only, call_only, metrics_only, namespace, ttl } =
            args;
        let is_limited = self.global.is_flag("namespace");
        let namespaces = if is_limited { to_strings(namespace) } else { Vec::new() };
        let issued = match role {
            Some(role) => {
                let issued = self.client.create_token(name, *role, &namespaces, *ttl).await?;
                Issued { token: issued.token, info: TokenDetail::new(issued.info, false) }
            }
            None if *backup_only => self.client.create_backup_token(name, *ttl).await?,
            None if *metrics_only => self.client.create_metrics_token(name, *ttl).await?,
            None => {
                let capabilities = to_strings(call_only);
                self.client.create_call_token(name, &capabilities, &namespaces, *ttl).await?
            }
        };

        // Print only the secret, for use in shell substitutions.
        self.output.emit(&issued, |issued| issued.token.clone())?;
        let detail = issued.info;
        let role = role_text(&detail);
        let namespaces = namespaces_text(&detail.info);
        let expires = expiry_text(&detail.info);
        notice(&format!(
            "note: save this {role} token now, because it is not shown again (namespaces: \
             {namespaces}; expires: {expires})"
        ));
        Ok(())
    }
}

fn rows(tokens: &[TokenDetail]) -> Table {
    let mut table = Table::new(&["NAME", "ROLE", "NAMESPACES", "CREATED", "EXPIRES"]);
    for detail in tokens {
        let token = &detail.info;
        table.row([
            token.name.clone(),
            role_text(detail),
            namespaces_text(token),
            time_text(token.created),
            expiry_text(token),
        ]);
    }
    table
}

fn role_text(token: &TokenDetail) -> String {
    if token.backup_only {
        "backup-only".to_owned()
    } else if token.metrics_only {
        "metrics-only".to_owned()
    } else if !token.call_only.is_empty() {
        format!("call-only ({})", comma_list(&token.call_only))
    } else {
        token.info.role.to_string()
    }
}

fn namespaces_text(token: &TokenInfo) -> String {
    if token.namespaces.is_empty() { "(all)".to_owned() } else { comma_list(&token.namespaces) }
}

fn expiry_text(token: &TokenInfo) -> String {
    let suffix = if token.is_expired(now()) { " (expired)" } else { "" };
    token.expires.map_or("never".to_owned(), |time| time_text(time) + suffix)
}
