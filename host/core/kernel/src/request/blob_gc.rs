//! The final check before blobs are deleted.
//!
//! The collector picks candidates from this node's view, which may be stale. So the node first
//! applies every write that was acknowledged before the check, and then looks again.

use std::time::Duration;

use quorate_types::Digest;

use super::Requests;
use super::pending::Origin;
use super::plan::Action;
use crate::context::Ctx;
use crate::frame::{OpResult, Operation, Response};
use crate::io::Effect;
use crate::message::Target;

/// If the check times out, the blobs stay until the next collection finds them again.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

impl Requests {
    pub(crate) fn check_unused(&mut self, cx: &mut Ctx<'_>, blobs: Vec<Digest>) {
        let local = Target::Node(cx.config.node);
        self.start(cx, Origin::BlobGc, local, Operation::Unused(blobs), CHECK_TIMEOUT);
    }
}

/// Keeps those of the blobs that no record refers to.
pub(super) fn confirm(mut blobs: Vec<Digest>) -> Action {
    Action::Run(Box::new(move |requests, cx, id| {
        blobs.retain(|blob| !cx.view.refers_to(blob));
        requests.finish(cx, id, Ok(Response::Unused(blobs)));
    }))
}

pub(super) fn on_checked(cx: &mut Ctx<'_>, result: OpResult) {
    match result {
        Ok(Response::Unused(blobs)) if blobs.is_empty() => {}
        Ok(Response::Unused(blobs)) => cx.emit(Effect::DropBlobs(blobs)),
        other => tracing::debug!(?other, "cannot confirm that blobs are unused; keeping them"),
    }
}
