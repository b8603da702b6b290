//! How a node that was offline learns, without a quorum, that a rotation has retired its secret: it
//! asks a server over the join protocol.
//!
//! A retirement is committed and final, so one answer is enough, even from a server that is behind.
//! Anybody may ask, because the answer names only ids that the question has named.

use std::collections::BTreeSet;

use quorate_types::address::Address;
use quorate_types::rotation::SecretId;
use quorate_types::{NodeService, cbor};
use serde::{Deserialize, Serialize};

use super::check_in::{Servers, ask};
use crate::credentials::keyring::ServerKeyring;
use crate::rotation::RetiredSecrets;

#[derive(Serialize, Deserialize)]
pub(super) struct RetirementQuery {
    in_use: BTreeSet<SecretId>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    retired: BTreeSet<SecretId>,
}

impl RetirementQuery {
    /// Answers from the keyring too, because a server that has just started may not have applied
    /// its log.
    pub(super) fn answer(
        self,
        service: &dyn NodeService,
        keyring: Option<&ServerKeyring>,
        learned: &RetiredSecrets,
    ) -> Answer {
        let mut known = learned.known();
        known.extend(service.rotation().into_iter().flat_map(|it| it.retired));
        if let Some(keyring) = keyring {
            known.extend(keyring.secrets().retired());
        }
        Answer { retired: &self.in_use & &known }
    }
}

/// Asks the server with this peer id which of the secrets are retired, at the first of `addresses`
/// that leads to it. Returns `None` without an answer, as from a release that lacks this exchange.
pub(crate) async fn ask_retired(
    key: &[u8; 32],
    peer: &str,
    addresses: &[Address],
    in_use: &BTreeSet<SecretId>,
) -> Option<BTreeSet<SecretId>> {
    let query = cbor::encode(&RetirementQuery { in_use: in_use.clone() });
    for address in addresses {
        let server = Servers::from([(peer.to_owned(), address.clone())]);
        if let Ok((_peer, Answer { retired })) = ask(key, address, &server, &query).await {
            return Some(&retired & in_use);
        }
    }
    None
}
