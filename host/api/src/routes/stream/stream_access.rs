//! Checks the frames of the native stream against the caller's role and namespaces.

use quorate_types::RequestError;
use quorate_types::kv::{KvRead, KvReadResult, LeaseId};
use quorate_types::service::Consistency;
use quorate_types::stream_protocol::{ClientFrame, ServerFrame};
use tokio::time::Instant;

use crate::routes::frame_table::StreamRequest;
use crate::server::Api;
use crate::server::access::Access;
use crate::server::ownership::Resource;
use crate::server::sequence::scoped_client;

/// Checks the role and the namespaces that a frame names. Lease and agent ids are checked later.
pub(super) fn check(access: &Access, frame: &mut ClientFrame) -> Result<(), RequestError> {
    access.check_role(StreamRequest::of(frame).role, "this request")?;
    if !access.is_limited() {
        return Ok(());
    }
    match frame {
        ClientFrame::Kv { request, .. } => {
            if let Some(id) = &mut request.request_id {
                id.client = scoped_client(&request.namespace, id.client);
            }
            access.check_namespace(&request.namespace)
        }
        ClientFrame::Read { reads, .. } => reads.iter().try_for_each(|read| match read {
            KvRead::Get { namespace, .. }
            | KvRead::Range { namespace, .. }
            | KvRead::Leases { namespace, .. }
            | KvRead::Lock { namespace, .. }
            | KvRead::Locks { namespace, .. } => access.check_namespace(namespace),
            KvRead::Lease(_) => Ok(()),
        }),
        ClientFrame::Submit { specs, .. } => {
            specs.iter().try_for_each(|spec| access.check_namespace(&spec.namespace))
        }
        ClientFrame::Bind { namespace, .. } => access.check_namespace(namespace),
        ClientFrame::Watch { watch, .. } => access.check_namespace(&watch.namespace),
        ClientFrame::Call { spec, .. } => access.check_namespace(&spec.namespace),
        ClientFrame::Broadcast { envelope, .. } => access.check_namespace(&envelope.namespace),
        ClientFrame::KeepAlive { .. }
        | ClientFrame::Exchange { .. }
        | ClientFrame::Proxy { .. }
        | ClientFrame::Cancel { .. }
        | ClientFrame::Unbind { .. }
        | ClientFrame::Unwatch { .. } => Ok(()),
    }
}

/// The reply that rejects a frame. Fails for a frame that has no reply, which ends the stream.
pub(super) fn rejection(
    frame: &ClientFrame,
    error: RequestError,
) -> Result<ServerFrame, RequestError> {
    Ok(match *frame {
        ClientFrame::Kv { header: (id, _), .. } => ServerFrame::Kv(id, Err(error)),
        ClientFrame::Read { header: (id, _), .. } => ServerFrame::Read(id, Err(error)),
        ClientFrame::KeepAlive { header: (id, _), .. } => ServerFrame::Renewed(id, Err(error)),
        ClientFrame::Submit { header: (id, _), .. } => ServerFrame::Submitted(id, Err(error)),
        ClientFrame::Watch { id, .. } => ServerFrame::Changed(id, Err(error)),
        ClientFrame::Call { id, .. } => ServerFrame::Called(id, Err(error)),
        ClientFrame::Broadcast { header: (id, _), .. } => ServerFrame::Broadcast(id, Err(error)),
        ClientFrame::Exchange { header: (id, _), .. } => ServerFrame::Exchanged(id, Err(error)),
        ClientFrame::Proxy { header: (id, _), .. } => ServerFrame::Proxy(id, Err(error)),
        ClientFrame::Bind { .. }
        | ClientFrame::Unbind { .. }
        | ClientFrame::Unwatch { .. }
        | ClientFrame::Cancel { .. } => {
            return Err(error);
        }
    })
}

fn check_lease_in(access: &Access, lease: LeaseId, namespace: &str) -> Result<(), RequestError> {
    if access.allows(namespace) {
        return Ok(());
    }
    Err(access.outside_namespaces(&format!("lease {lease} is in another")))
}

pub(super) async fn check_lease(
    api: &Api,
    access: &Access,
    lease: LeaseId,
    deadline_ms: u64,
) -> Result<(), RequestError> {
    if !access.is_limited() {
        return Ok(());
    }
    let found =
        Resource::Lease(lease).namespace(api, Consistency::Linearizable, deadline_ms).await?;
    let namespace = found.ok_or_else(|| RequestError::NotFound(format!("lease {lease}")))?;
    check_lease_in(access, lease, &namespace)
}

/// Withholds a lease that was read by its id from another namespace.
pub(super) fn visible(access: &Access, found: KvReadResult) -> Result<KvReadResult, RequestError> {
    if let KvReadResult::Lease(info) = &found {
        check_lease_in(access, info.lease, &info.namespace)?;
    }
    Ok(found)
}

/// Checks that the caller's token was not revoked while this node was away. Returns the part of
/// `timeout_ms` that is left for the write.
pub(super) async fn check_writer(
    api: &Api,
    access: &Access,
    timeout_ms: u64,
) -> Result<u64, RequestError> {
    let started = Instant::now();
    access.await_revocations(api, timeout_ms).await?;
    let waited_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);

    access
        .check_valid(api)
        .map_err(|error| RequestError::Denied(error.problem().detail.clone()))?;
    Ok(timeout_ms.saturating_sub(waited_ms).max(1))
}
