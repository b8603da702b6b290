//! Auditing of denied components. A denial is committed to the audit log before the client hears
//! of it.

use quorate_ledger::{AuditNote, SystemCommand};
use quorate_types::text::clipped;
use quorate_types::{Reply, RequestError};

use crate::context::Ctx;
use crate::message::{ApplySpec, PendingId, ToRequests};

/// Audited names are cut to this many bytes, so an oversized name cannot keep a denial unlogged.
const NAME_BYTES_MAX: usize = 128;

pub(super) fn deny_activation(cx: &mut Ctx<'_>, id: PendingId, spec: ApplySpec, reason: String) {
    let [slot, name] = [spec.slot, spec.name].map(|text| clipped(text, NAME_BYTES_MAX));
    let note = AuditNote {
        operation: "apply policy".to_owned(),
        subject: format!("{name} ({}) to slot {slot}", spec.digest.short()),
        denied: Some(reason.clone()),
    };
    cx.propose_for(id, SystemCommand::Audit(note));
    cx.post(ToRequests::RejectOnCommit(id, RequestError::Denied(reason)));
}

/// Records a denial that a node reported, unless it repeats the subject's latest audit entry.
pub(super) fn audit_denial(cx: &mut Ctx<'_>, id: PendingId, subject: String, reason: String) {
    let subject = clipped(subject, 2 * NAME_BYTES_MAX);
    let audit = cx.view.system().audit(usize::MAX);
    let latest = audit.iter().find(|entry| entry.subject == subject);
    let is_repeat = latest.is_some_and(|entry| entry.denied.as_ref() == Some(&reason));
    if is_repeat {
        return cx.reply(id, Reply::Done);
    }
    let note = AuditNote { operation: "host agent".to_owned(), subject, denied: Some(reason) };
    cx.propose_for(id, SystemCommand::Audit(note));
}
