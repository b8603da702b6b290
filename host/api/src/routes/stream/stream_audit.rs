//! The audit lines of the native stream's frames.

use quorate_types::RequestError;
use quorate_types::kv::KvResponse;
use quorate_types::stream_protocol::ClientFrame;

use super::Connection;
use crate::routes::frame_table::StreamRequest;
use crate::server::audit::{AuditLine, deletes_keys};
use crate::server::route::Audited;

/// Starts a frame's line, if the table of frames asks for one.
pub(super) fn line(connection: &Connection, frame: &ClientFrame) -> Option<AuditLine> {
    let row = StreamRequest::of(frame);
    let keys = if let ClientFrame::Kv { request, .. } = frame { Some(request) } else { None };
    let is_audited = match row.audited {
        Audited::Never => false,
        Audited::KeyDeletes => keys.is_some_and(|request| deletes_keys(&request.operations)),
        Audited::Always => true,
    };
    if !is_audited {
        return None;
    }

    let operation = row.frame.to_owned();
    let line = AuditLine::new(
        &connection.peer.api,
        row.audited,
        connection.peer.origin,
        connection.peer.trace,
        operation,
    );
    line.set_caller(&connection.peer.access);
    if let Some(request) = keys {
        line.set_namespace(&request.namespace);
        line.note_deletions(&request.operations);
    }
    Some(line)
}

pub(super) fn reject(line: Option<AuditLine>, error: &RequestError) {
    if let Some(line) = line {
        line.fail(error.clone());
    }
}

/// The lines of a batch's audited requests, each with its request's position.
#[derive(Default)]
pub(super) struct BatchLines(Vec<(usize, AuditLine)>);

impl BatchLines {
    pub(super) fn insert(&mut self, position: usize, line: Option<AuditLine>) {
        if let Some(line) = line {
            line.write_intent();
            self.0.push((position, line));
        }
    }

    pub(super) fn finish(self, result: &Result<Vec<KvResponse>, RequestError>) {
        for (position, line) in self.0 {
            match result.as_ref().map(|responses| responses.get(position)) {
                Ok(Some(response)) => line.note_results(response),
                Ok(None) => line.fail(quorate_types::service::op::unexpected_reply()),
                Err(error) => line.fail(error.clone()),
            }
        }
    }
}
