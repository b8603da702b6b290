//! `/v1/cluster/secret`: rotation of the cluster secret.
//!
//! The caller supplies the new secret, so a repeat at any server is the same request, and the old
//! admin token is not enough to learn the new one.

use std::sync::Arc;

use futures::future::join_all;
use quorate_types::ErrorCode;
use quorate_types::member::NodeRole;
use quorate_types::problem::{ASK_A_SERVER, Problem, ProblemKind};
use quorate_types::rotation::{
    NewClusterSecret, NewPhase, NodeProgress, NodeSecrets, Phase, PhaseEntered, Rotation,
    RotationStep, SecretId, SecretReport, SecretStatus,
};
use quorate_types::secret::SecretRequest;
use quorate_types::service::{Keyring, op};
use quorate_types::{GroupId, Request};

use crate::server::access::bearer;
use crate::server::answer::Json;
use crate::server::{ApiError, ApiResult, Input};

/// A node that is up and does not report within this time counts as behind.
const EXAMINE_MS: u64 = 1000;

fn conflict(detail: impl Into<String>, next: &str) -> ApiError {
    Problem::new(ProblemKind::Conflict, detail, next).into()
}

async fn current_rotation(input: &Input) -> ApiResult<Option<Rotation>> {
    input.request(Request::ReadBarrier(vec![GroupId::SYSTEM])).await?;
    Ok(input.api.node.rotation())
}

fn is_current(report: &SecretReport, role: NodeRole, rotation: Option<&Rotation>) -> bool {
    report.problem.is_none()
        && match report.secrets {
            Some(secrets) => secrets.wanted(rotation) == secrets,
            // Such a worker may take no credentials from the cluster at all.
            None => rotation.is_none() || (role.is_worker() && report.has_token_file),
        }
}

pub(crate) async fn status(input: &Input) -> ApiResult<Json<SecretStatus>> {
    let mut status = SecretStatus::default();
    status.rotation = current_rotation(input).await?;
    let rotation = status.rotation.as_ref();
    status.node = input.request(op::examine(None)).await?.node;
    let members = input.request(op::member_details()).await?;
    let examine = |node| op::examine((node != status.node).then_some(node));
    let facts = members.iter().map(|it| input.api.request_raw(examine(it.member.node), EXAMINE_MS));
    for (member, facts) in members.iter().zip(join_all(facts).await) {
        let report = facts.ok().and_then(|facts| facts.secret);
        let progress = match &report {
            None if member.member.status == "down" => NodeProgress::Offline,
            Some(report) if is_current(report, member.role, rotation) => NodeProgress::Current,
            None | Some(_) => NodeProgress::Behind,
        };
        let report = report.unwrap_or_default();
        status.nodes.push(NodeSecrets::new(member.member.node, member.role, progress, report));
    }
    let old = rotation.filter(|it| it.phase == Phase::Issue).map(|it| it.old);
    let count = old.and_then(|old| input.api.node.secrets_by_key().remove(&old));
    status.secrets_to_reencrypt = count.unwrap_or(0);
    status.ca_pem = input.api.node.keyring().and_then(|keyring| keyring.ca_pem());
    Ok(Json(status))
}

fn keyring(input: &Input) -> ApiResult<Arc<dyn Keyring>> {
    input.api.node.keyring().ok_or_else(|| {
        let detail = format!("this node has no cluster secret; {ASK_A_SERVER} that has one");
        conflict(detail, "a cluster without cluster.secret_file has no secret to rotate")
            .with_code(ErrorCode::AskAServer)
    })
}

/// Fails unless the nodes have followed the present phase.
async fn check_settled(input: &Input) -> ApiResult<()> {
    let Json(status) = status(input).await?;
    let mut running = status.nodes.iter().filter(|it| it.progress == NodeProgress::Current);
    if let Some(it) = running.find(|it| it.role.is_server() && it.report.secrets.is_none()) {
        let detail = format!("server {} has no cluster secret, and cannot take a new one", it.node);
        return Err(conflict(detail, "set cluster.secret_file on every server"));
    }
    let Some(reason) = status.waiting_for() else { return Ok(()) };
    let next = "wait until GET /v1/cluster/secret shows no node as behind, or remove that member";
    Err(conflict(format!("the cluster is not ready for the next phase: {reason}"), next))
}

async fn commit(input: &Input, step: RotationStep) -> ApiResult<Rotation> {
    let request = Request::Secret(SecretRequest::Rotate(step));
    input.write_as::<()>(None, request.into(), input.deadline()).await?;
    // The caller gets a token of this record, so the record must not be of a later rotation.
    let (RotationStep::Start { new, .. } | RotationStep::Enter(new, _)) = step;
    let own = current_rotation(input).await?.filter(|it| it.new == new);
    own.ok_or_else(|| conflict("another rotation has started", "read GET /v1/cluster/secret"))
}

fn admin_token(input: &Input, id: SecretId) -> Option<String> {
    input.api.node.keyring()?.admin_token(id)
}

/// Whether the request has the admin token of this secret.
fn is_caller(input: &Input, id: SecretId) -> bool {
    admin_token(input, id).is_some_and(|token| bearer(&input.parts.headers) == Some(&token))
}

pub(crate) async fn start(input: &Input, body: NewClusterSecret) -> ApiResult<Json<PhaseEntered>> {
    let run = async {
        let keyring = keyring(input)?;
        let (new, last) = (keyring.id_of(&body.secret)?, current_rotation(input).await?);
        if last.as_ref().is_some_and(|it| it.new == new) {
            // The server that took the first request may have failed before any other had the secret.
            keyring.add(&body.secret).await?;
        } else if let Some(Rotation { new, phase, .. }) = last.filter(Rotation::is_open) {
            let detail = format!("a rotation to secret {new} is in the phase `{phase}`");
            return Err(conflict(detail, "finish or abort that rotation first"));
        } else {
            check_settled(input).await?;
            keyring.add(&body.secret).await?;
        }
        commit(input, RotationStep::Start { old: keyring.in_use().current, new }).await
    };
    let rotation = input.once(input.identity(&input.key_scope(), &body), run).await?;
    let token = admin_token(input, rotation.new);
    Ok(Json(PhaseEntered::new(rotation, token)))
}

pub(crate) async fn enter(input: &Input, body: NewPhase) -> ApiResult<Json<PhaseEntered>> {
    let NewPhase { new, phase } = body;
    input.audit("phase", phase);

    let run = async {
        keyring(input)?;
        let open = current_rotation(input).await?.filter(|it| it.new == new && it.is_open());
        match (open.map(|it| (it.phase, it.old)), phase) {
            (Some((Phase::Issue, old)), Phase::Retire) if is_caller(input, old) => {
                return Err(conflict(
                    "the last phase would end the admin token of this request; use the new one, \
                     which is now in `admin-token` in each server's directory",
                    "if the new token is lost, abort the rotation and start again",
                ));
            }
            (Some((Phase::Trust, _)), Phase::Issue) | (Some((Phase::Issue, _)), Phase::Retire) => {
                check_settled(input).await?;
            }
            _refused_or_repeated => {}
        }
        commit(input, RotationStep::Enter(new, phase)).await
    };
    let rotation = input.once(input.identity(&input.key_scope(), &body), run).await?;
    let replaces_caller = phase == Phase::Abort && is_caller(input, new);
    let token = admin_token(input, rotation.old).filter(|_token| replaces_caller);
    Ok(Json(PhaseEntered::new(rotation, token)))
}
