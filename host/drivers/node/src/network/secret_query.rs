//! How a server gets the cluster secrets that the log names: it asks the other servers, over the
//! join protocol. That protocol is encrypted, proves both keys, and bypasses relays.

use quorate_types::rotation::SecretId;
use quorate_types::{NodeService, cbor};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::check_in::{Servers, ask, current_members};
use crate::credentials::ClusterSecret;
use crate::credentials::keyring::ServerKeyring;

/// The transport allows 2 KiB for a request, and 64 KiB for its answer.
const IDS_MAX: usize = 100;
const ANSWER_BYTES_MAX: usize = 60 << 10;

#[derive(Serialize, Deserialize)]
pub(super) struct SecretQuery {
    secrets: Vec<SecretId>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// The texts of those secrets that the server has.
    Secrets(Vec<String>),
    Refused(String),
}

impl SecretQuery {
    /// Answers only a peer that is a server now, so a removed server gets no later secret.
    pub(super) async fn answer(
        self,
        peer: &str,
        service: &dyn NodeService,
        keyring: Option<&ServerKeyring>,
    ) -> Answer {
        match current_members(service).await {
            Ok(all) if all.iter().any(|it| it.role.is_server() && it.member.peer == peer) => {}
            Ok(_all) => return Answer::Refused("this node is not a server of the cluster".into()),
            Err(error) => return Answer::Refused(error.to_string()),
        }
        let (secrets, mut bytes) = (keyring.map(ServerKeyring::secrets), 0);
        let found = self.secrets.iter().filter_map(|id| Some(secrets.as_ref()?.get(*id)?.text()));
        let fitting = found.take_while(|text| {
            bytes += text.len();
            bytes <= ANSWER_BYTES_MAX
        });
        Answer::Secrets(fitting.map(str::to_owned).collect())
    }
}

/// Asks one server after another, until all secrets are found. Returns those that were.
///
/// # Errors
/// Fails if no server has answered.
pub(crate) async fn fetch_secrets(
    key: &[u8; 32],
    servers: &Servers,
    mut missing: Vec<SecretId>,
) -> Result<Vec<ClusterSecret>, String> {
    missing.truncate(IDS_MAX);
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for address in servers.values() {
        if missing.is_empty() {
            break;
        }
        let query = cbor::encode(&SecretQuery { secrets: missing.clone() });
        match ask(key, address, servers, &query).await {
            Ok((_peer, Answer::Secrets(texts))) => {
                let texts = Zeroizing::new(texts);
                let secrets = texts.iter().filter_map(|text| ClusterSecret::new(text));
                found.extend(secrets.filter(|secret| missing.contains(&secret.id())));
                missing.retain(|id| found.iter().all(|secret| secret.id() != *id));
            }
            Ok((_, Answer::Refused(cause))) | Err(cause) => {
                problems.push(format!("{address}: {cause}"));
            }
        }
    }
    match problems.len() < servers.len() {
        true => Ok(found),
        false if servers.is_empty() => Err("no other server is running".to_owned()),
        false => Err(problems.join("; ")),
    }
}
