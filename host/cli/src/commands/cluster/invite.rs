//! `quorate cluster invite`: creates, lists and revokes invitations to join the cluster.

use quorate_types::access::InvitationInfo;
use quorate_types::http::Invitations;
use quorate_types::member::NodeRole;
use quorate_types::restriction::{Restriction, WithRestriction};
use serde_json::json;

use super::restrict;
use crate::args::cluster::{InviteArgs, InviteCommand};
use crate::commands::{Session, now, or_dash, time_text};
use crate::exit::{Exit, fatal};
use crate::output::{Table, comma_list, notice};

impl Session<'_> {
    pub(super) async fn invite(&self, args: &InviteArgs) -> anyhow::Result<()> {
        match &args.subcommand {
            None => {
                let issued = match (args.role, restriction_of(args)?) {
                    (_, Some(it)) => {
                        self.client.invite_restricted(args.uses, args.ttl, &it).await?
                    }
                    (NodeRole::Server, None) => self.client.invite(args.uses, args.ttl).await?,
                    (NodeRole::Worker, None) => {
                        self.client.invite_unrestricted(args.uses, args.ttl).await?
                    }
                };
                // Print only the join token, for use in shell substitutions.
                self.output.emit(&issued, |issued| issued.token.clone())?;
                let InvitationInfo { id, uses, expires, role, .. } = &issued.info;
                let (plural, expires) = (if *uses == 1 { "" } else { "s" }, time_text(*expires));
                notice(&format!(
                    "note: invitation {id} admits {uses} {role}{plural} until {expires}; keep it secret"
                ));
                notice("next, on each new machine: quorate node start --dir DIR --join TOKEN");
                Ok(())
            }
            Some(InviteCommand::Ls) => {
                let all =
                    Invitations { invitations: self.client.invitations_with_restrictions().await? };
                self.output.list(&all, &all.invitations, rows)
            }
            Some(InviteCommand::Revoke { id }) => {
                self.client.revoke_invitation(id).await?;
                let revoked = json!({ "id": id, "revoked": true });
                self.output.emit(&revoked, |_| format!("invitation {id} revoked"))
            }
        }
    }
}

fn restriction_of(args: &InviteArgs) -> anyhow::Result<Option<Restriction>> {
    let restriction = args.restriction.restriction();
    if args.restricted && args.role.is_server() {
        return Err(fatal(
            Exit::Usage,
            "only a worker node can be restricted",
            "add --role worker",
        ));
    }
    let has_details = !restriction.labels.is_empty() || !restriction.hosts.is_empty();
    if has_details && !args.is_restricted() {
        let cause = "--label and --host are for restricted workers";
        return Err(fatal(Exit::Usage, cause, "pass --role worker, without --unrestricted"));
    }
    Ok(args.is_restricted().then_some(restriction))
}

fn rows(invitations: &[WithRestriction<InvitationInfo>]) -> Table {
    let mut table = Table::new(&["ID", "ROLE", "STATE", "USED", "JOINED", "EXPIRES", "RESTRICTED"]);
    for WithRestriction { record, restriction } in invitations {
        let InvitationInfo { id, uses, joined, expires, revoked, role, .. } = record;
        let state = if *revoked {
            "revoked"
        } else if joined.len() as u64 >= u64::from(*uses) {
            "used up"
        } else if *expires <= now() {
            "expired"
        } else {
            "open"
        };
        table.row([
            id.clone(),
            role.to_string(),
            state.to_owned(),
            format!("{}/{uses}", joined.len()),
            or_dash((!joined.is_empty()).then(|| comma_list(joined))),
            time_text(*expires),
            restrict::cell(restriction.as_ref()),
        ]);
    }
    table
}
