//! `quorate token`: creates, lists and revokes API tokens.

use quorate_types::access::TokenInfo;
use quorate_types::http::Tokens;
use serde_json::json;

use super::{Session, now, time_text};
use crate::args::access::{CreateTokenArgs, TokenCommand};
use crate::args::strings::to_strings;
use crate::output::{Table, comma_list, notice, warn};

impl Session<'_> {
    pub(super) async fn token(&self, cmd: &TokenCommand) -> anyhow::Result<()> {
        match cmd {
            TokenCommand::Create(args) => self.create_token(args).await,
            TokenCommand::Ls => {
                let mut tokens = self.client.tokens().await?;
                if let Some(namespace) = self.global.given_namespace() {
                    tokens.retain(|token| token.allows(namespace));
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
        let CreateTokenArgs { name, role, namespace, ttl } = args;
        let is_limited = self.global.is_flag("namespace");
        if !is_limited && self.global.given_namespace().is_some() {
            warn("QUORATE_NAMESPACE does not limit a new token; only --namespace does");
        }
        let namespaces = if is_limited { to_strings(namespace) } else { Vec::new() };
        let issued = self.client.create_token(name, *role, &namespaces, *ttl).await?;
        // Print only the secret, for use in shell substitutions.
        self.output.emit(&issued, |issued| issued.token.clone())?;
        let (namespaces, expires) = (namespaces_text(&issued.info), expiry_text(&issued.info));
        notice(&format!(
            "note: save this {role} token now, because it is not shown again (namespaces: \
             {namespaces}; expires: {expires})"
        ));
        Ok(())
    }
}

fn rows(tokens: &[TokenInfo]) -> Table {
    let mut table = Table::new(&["NAME", "ROLE", "NAMESPACES", "CREATED", "EXPIRES"]);
    for token in tokens {
        table.row([
            token.name.clone(),
            token.role.to_string(),
            namespaces_text(token),
            time_text(token.created),
            expiry_text(token),
        ]);
    }
    table
}

fn namespaces_text(token: &TokenInfo) -> String {
    if token.namespaces.is_empty() { "(all)".to_owned() } else { comma_list(&token.namespaces) }
}

fn expiry_text(token: &TokenInfo) -> String {
    let suffix = if token.is_expired(now()) { " (expired)" } else { "" };
    token.expires.map_or("never".to_owned(), |time| time_text(time) + suffix)
}
