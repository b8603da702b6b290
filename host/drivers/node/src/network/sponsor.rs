//! A server's side of the join protocol: it admits nodes, and answers check-ins and queries.

use std::sync::Arc;

use quorate_transport::{JoinRequest, Transport};
use quorate_types::access::{Joiner, hash_secret};
use quorate_types::member::NodeRole;
use quorate_types::service::op;
use quorate_types::{Digest, Generation, NodeService, RequestError, cbor};

use super::check_in::{CheckIn, IsFormer, current_members};
use super::join::{Answer, Application, Proof, Welcome, WelcomeMember, is_proof, prove};
use super::removal::RemovalQuery;
use super::retirement_query::RetirementQuery;
use super::secret_query::SecretQuery;
use crate::credentials::ClusterSecret;
use crate::credentials::keyring::ServerKeyring;
use crate::credentials::worker::Issuer;
use crate::rotation::RetiredSecrets;

/// The time for a member to commit the admission. The new node then asks the next seed.
const COMMIT_TIMEOUT_MS: u64 = 5_000;

/// Encodes the settings for a new server, with the current cluster secret.
type ServerSettings = Box<dyn Fn(Option<&ClusterSecret>) -> Vec<u8> + Send + Sync>;

/// The settings that this node gives to the nodes that it admits.
pub(crate) struct JoinOffer {
    pub(crate) cluster: String,
    pub(crate) shards: u16,
    /// Without one, only an invitation admits a node.
    pub(crate) keyring: Option<ServerKeyring>,
    pub(crate) server_settings: ServerSettings,
    pub(crate) worker_settings: Vec<u8>,
    pub(crate) issuer: Issuer,
}

/// Answers join requests, workers' check-ins and servers' queries on the current runtime
/// until it stops. The transport bounds their number.
pub(crate) fn serve_joins(
    transport: &Transport,
    service: Arc<dyn NodeService>,
    offer: JoinOffer,
    generation: Generation,
    is_former: IsFormer,
    retired: RetiredSecrets,
) {
    let mut requests = transport.join_requests();
    let member = Arc::new(Sponsor {
        own: transport.peer_id().to_owned(),
        service,
        offer,
        is_former,
        retired,
    });
    drop(tokio::spawn(async move {
        while let Some(JoinRequest { peer, host, body, response }) = requests.recv().await {
            let member = Arc::clone(&member);
            drop(tokio::spawn(async move {
                let answer = if let Ok(check_in) = cbor::decode::<CheckIn>(&body, body.len()) {
                    let server = (&member.offer.issuer, &member.is_former);
                    cbor::encode(&check_in.answer((&peer, host), &*member.service, server).await)
                } else if let Ok(query) = cbor::decode::<RemovalQuery>(&body, body.len()) {
                    cbor::encode(&query.answer(
                        &member.offer.cluster,
                        generation,
                        &member.is_former,
                    ))
                } else if let Ok(query) = cbor::decode::<SecretQuery>(&body, body.len()) {
                    let keyring = member.offer.keyring.as_ref();
                    cbor::encode(&query.answer(&peer, &*member.service, keyring).await)
                } else if let Ok(query) = cbor::decode::<RetirementQuery>(&body, body.len()) {
                    let keyring = member.offer.keyring.as_ref();
                    cbor::encode(&query.answer(&*member.service, keyring, &member.retired))
                } else {
                    cbor::encode(&member.answer(peer, &body).await)
                };
                // The applicant may have gone. It gets the same answer when it asks again.
                response.send(answer).ok();
            }));
        }
    }));
}

/// The member that a new node asks.
struct Sponsor {
    own: String,
    service: Arc<dyn NodeService>,
    offer: JoinOffer,
    is_former: IsFormer,
    retired: RetiredSecrets,
}

impl Sponsor {
    async fn answer(&self, peer: String, body: &[u8]) -> Answer {
        let Ok(Application { proof, name, address }) = cbor::decode(body, body.len()) else {
            return Answer::Refused(
                "the member cannot read the request; run one release on both".to_owned(),
            );
        };
        let (invitation, own_proof) = match proof {
            Proof::Invitation(secret) => (Some(hash_secret(&secret.0)), None),
            Proof::Shared(proof) => match self.check_shared(&proof, &peer).await {
                Ok(own_proof) => (None, Some(own_proof)),
                Err(answer) => return *answer,
            },
        };
        match self.admit(invitation, Joiner { name, peer, address: address.to_string() }).await {
            Ok(welcome) => Answer::Admitted(welcome, own_proof),
            Err(
                error @ (RequestError::Unavailable(_)
                | RequestError::Timeout(_)
                | RequestError::Busy { .. }),
            ) => Answer::Later(error.to_string()),
            Err(error) => Answer::Refused(error.to_string()),
        }
    }

    /// Checks a proof of a cluster secret that is in use, and returns this node's proof of it.
    async fn check_shared(&self, proof: &Digest, peer: &str) -> Result<Digest, Box<Answer>> {
        let secrets = self.offer.keyring.as_ref().map(ServerKeyring::secrets);
        let accepted = secrets.iter().flat_map(|it| it.accepted());
        let mut accepted: Vec<_> = accepted.map(|it| (it.id(), it.join_secret())).collect();
        accepted.retain(|(_id, secret)| is_proof(proof, &prove(secret, peer, &self.own)));
        let (id, secret) = accepted.pop().ok_or(Answer::OtherSecret)?;
        // This server may have been offline while the secret was retired.
        current_members(&*self.service).await.map_err(|error| Answer::Later(error.to_string()))?;
        if self.service.rotation().is_some_and(|it| it.retired.contains(&id)) {
            return Err(Answer::OtherSecret.into());
        }
        Ok(prove(&secret, &self.own, peer))
    }

    async fn admit(
        &self,
        invitation: Option<Digest>,
        joiner: Joiner,
    ) -> Result<Welcome, RequestError> {
        let behind = || RequestError::Unavailable("the member has not caught up".to_owned());
        let node =
            self.service.send(op::join(invitation, joiner.clone()), COMMIT_TIMEOUT_MS).await?;
        let status = self.service.send(op::node_status(), COMMIT_TIMEOUT_MS).await?;
        let all = current_members(&*self.service).await?;
        let role = all.iter().find(|it| it.member.node == node).ok_or_else(behind)?.role;
        let all = all.into_iter().map(|it| it.member);
        let voters =
            status.groups.into_iter().next().map(|system| system.voters).unwrap_or_default();
        let mut members = Vec::new();
        for view in all.filter(|view| view.node != node && voters.contains(&view.node)) {
            members.push(WelcomeMember {
                id: view.node,
                name: view.name,
                peer: view.peer,
                address: view.address,
            });
        }
        if members.is_empty() {
            return Err(behind());
        }
        let Joiner { name, peer, address } = joiner;
        tracing::info!(%node, %role, %peer, %address, "a node joined");
        members.push(WelcomeMember { id: node, name, peer, address });
        let JoinOffer { cluster, shards, server_settings, worker_settings, keyring, .. } =
            &self.offer;
        let secrets = keyring.as_ref().map(ServerKeyring::secrets);
        let settings = match role {
            NodeRole::Server => server_settings(secrets.as_ref().map(|it| it.current())),
            NodeRole::Worker => worker_settings.clone(),
        };
        Ok(Welcome { cluster: cluster.clone(), shards: *shards, node, role, members, settings })
    }
}
