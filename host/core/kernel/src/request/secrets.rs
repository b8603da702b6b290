//! Requests about secrets. The system group's leader encrypts and decrypts, so servers and worker
//! nodes take the same path.

use std::collections::BTreeSet;

use quorate_ledger::{Command, Reencrypted, SystemCommand};
use quorate_signing::secret_cipher::SecretCipher;
use quorate_types::deployment::DeploymentName;
use quorate_types::queue::ScopedName;
use quorate_types::rotation::{SecretId, SecretsInUse};
use quorate_types::secret::{
    EncryptedSecret, SecretRequest, SecretValue, SecretValues, Secrets, check_variable_name,
};
use quorate_types::service::Consistency;
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError};

use super::plan::{Answer, Plan, Planned};
use crate::context::Ctx;
use crate::frame::{reject, reply};
use crate::hosting::DeploymentLoad;
use crate::message::Target;

const SYSTEM: GroupId = GroupId::SYSTEM;
/// Secrets that one command encrypts again: at most 512 KiB.
const REENCRYPTED_MAX: usize = 32;

/// A malformed name may contain a value, so it is refused before it reaches the log.
pub(super) fn plan(request: SecretRequest) -> Planned {
    Ok(match request {
        SecretRequest::Encrypt(id, value) => {
            let plan = Plan::read(Consistency::Stale, [], move |cx, _stale| {
                Ok(Reply::EncryptedSecret(cipher(cx)?.encrypt(&id, &value)))
            });
            plan.at(Target::SYSTEM)
        }
        SecretRequest::Set(id, value) => {
            check_variable_name(&id.name)?;
            // The ledger cannot check the ciphertext, and the leader or the key may have changed.
            Plan::propose_with(SYSTEM, move |cx| {
                let value = cipher(cx)?.encrypt(&id, &decrypt(cx, &id, &value)?);
                Ok(SystemCommand::SetSecret(id, value).into())
            })
        }
        SecretRequest::Remove(id) => {
            check_variable_name(&id.name)?;
            Plan::propose(SYSTEM, SystemCommand::RemoveSecret(id))
        }
        SecretRequest::List(namespace, consistency) => {
            Plan::read(consistency, [SYSTEM], move |cx, stale| {
                let has_key = |key_id| cx.config.secret_keys.get(key_id).is_some();
                let secrets = cx.view.system().secret_views(&namespace, has_key);
                Ok(Reply::Secrets(Secrets { secrets, stale }))
            })
        }
        SecretRequest::Fetch(deployment) => {
            let plan = Plan::run(move |requests, cx, id| {
                let answer = fetch(cx, &deployment, requests.sender_of(cx, id));
                requests.finish(cx, id, answer.map_or_else(reject, reply));
            });
            // Without the barrier, a node could load a new revision with the old values.
            plan.at(Target::SYSTEM).after(Consistency::Linearizable, [SYSTEM])
        }
        SecretRequest::Rotate(step) => Plan::propose(SYSTEM, SystemCommand::RotateSecret(step)),
        SecretRequest::Reencrypt => Plan::propose_with(SYSTEM, reencrypt),
    })
}

fn reencrypt(cx: &Ctx<'_>) -> Result<Command, RequestError> {
    let cipher = cipher(cx)?;
    let earlier = cx.view.system().secrets().filter(|(_id, old)| old.key_id != cipher.key_id());
    let values = earlier.filter_map(|(id, old)| {
        let value = cipher.encrypt(id, &cx.config.secret_keys.decrypt(id, old).ok()?);
        Some(Reencrypted { id: id.clone(), replaces: old.without_ciphertext(), value })
    });
    let values: Vec<_> = values.take(REENCRYPTED_MAX).collect();
    if values.is_empty() {
        return Err(RequestError::NotFound("a secret to encrypt again".to_owned()));
    }
    Ok(SystemCommand::ReencryptSecrets(values).into())
}

/// Whether the request's reply holds plaintext.
pub(super) fn is_fetch(request: &Request) -> bool {
    if let Request::Keyed(_, inner) | Request::As(_, inner) = request {
        return is_fetch(inner);
    }
    matches!(request, Request::Secret(SecretRequest::Fetch(_)))
}

fn fetch(cx: &Ctx<'_>, id: &DeploymentName, node: NodeId) -> Answer {
    let system = cx.view.system();
    let hosted = system.deployment(id).filter(|it| it.replicas.values().any(|it| it.node == node));
    let Some(deployment) = hosted else {
        return Err(RequestError::Denied(format!("node {node} has no replica of deployment {id}")));
    };
    decrypt_all(cx, &id.namespace, &deployment.spec.secrets).map(Reply::SecretValues)
}

/// The values of a namespace's secrets with these names.
fn decrypt_all(
    cx: &Ctx<'_>,
    namespace: &str,
    names: &BTreeSet<String>,
) -> Result<SecretValues, RequestError> {
    let values = names.iter().map(|name| {
        let id = ScopedName::new(namespace, name);
        let absent = || RequestError::NotFound(format!("secret `{name}`"));
        Ok((name.clone(), decrypt(cx, &id, cx.view.system().secret(&id).ok_or_else(absent)?)?))
    });
    values.collect()
}

/// Adds the secrets for the leader's trial start, because a worker's source often reads them as it
/// loads.
pub(crate) fn for_trial(cx: &Ctx<'_>, load: DeploymentLoad) -> DeploymentLoad {
    let secrets = decrypt_all(cx, &load.id.namespace, &load.spec.secrets).ok();
    DeploymentLoad { secrets, ..load }
}

fn decrypt(
    cx: &Ctx<'_>,
    id: &ScopedName,
    value: &EncryptedSecret,
) -> Result<SecretValue, RequestError> {
    cipher(cx)?;
    cx.config.secret_keys.decrypt(id, value).map_err(|error| {
        let (node, name) = (cx.config.node, &id.name);
        RequestError::Conflict(format!(
            "node {node} cannot decrypt secret `{name}`: {error}; set it again with `quorate secret \
             set {name}`"
        ))
    })
}

/// The cipher for new values. The log decides, because the node follows a rotation with a delay.
fn cipher<'a>(cx: &'a Ctx<'_>) -> Result<&'a SecretCipher, RequestError> {
    let (node, keys) = (cx.config.node, &cx.config.secret_keys);
    let current = keys.current().ok_or_else(|| {
        RequestError::Conflict(format!(
            "secrets need a cluster secret, and node {node} has none; set cluster.secret_file on \
             every server"
        ))
    })?;
    let wanted = SecretsInUse::only(SecretId(current.key_id())).wanted(cx.view.system().rotation());
    keys.get(wanted.current.0).ok_or_else(|| {
        RequestError::Unavailable(format!(
            "node {node} has not received the new cluster secret yet"
        ))
    })
}
