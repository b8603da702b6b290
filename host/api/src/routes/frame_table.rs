//! The frames of the native stream, with their roles and their auditing.

use quorate_types::access::Role;
use quorate_types::stream_protocol::ClientFrame;
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::route::Audited;

/// A kind of frame on the native stream, with the least role that may send it.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub(crate) struct StreamRequest {
    pub(crate) frame: &'static str,
    pub(crate) role: Role,
    pub(crate) audited: Audited,
}

pub(crate) const STREAM_REQUESTS: [StreamRequest; 13] = [
    StreamRequest { frame: "read", role: Role::Viewer, audited: Audited::Never },
    StreamRequest { frame: "watch", role: Role::Viewer, audited: Audited::Never },
    StreamRequest { frame: "unwatch", role: Role::Viewer, audited: Audited::Never },
    StreamRequest { frame: "kv", role: Role::Worker, audited: Audited::KeyDeletes },
    StreamRequest { frame: "keep-alive", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "bind", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "unbind", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "submit", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "call", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "exchange", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "cancel", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "proxy", role: Role::Worker, audited: Audited::Never },
    StreamRequest { frame: "broadcast", role: Role::Worker, audited: Audited::Never },
];

impl StreamRequest {
    pub(crate) const fn of(frame: &ClientFrame) -> Self {
        let [
            read,
            watch,
            unwatch,
            kv,
            keep_alive,
            bind,
            unbind,
            submit,
            call,
            exchange,
            cancel,
            proxy,
            broadcast,
        ] = STREAM_REQUESTS;
        match frame {
            ClientFrame::Read { .. } => read,
            ClientFrame::Watch { .. } => watch,
            ClientFrame::Unwatch { .. } => unwatch,
            ClientFrame::Kv { .. } => kv,
            ClientFrame::KeepAlive { .. } => keep_alive,
            ClientFrame::Bind { .. } => bind,
            ClientFrame::Unbind { .. } => unbind,
            ClientFrame::Submit { .. } => submit,
            ClientFrame::Call { .. } => call,
            ClientFrame::Exchange { .. } => exchange,
            ClientFrame::Cancel { .. } => cancel,
            ClientFrame::Proxy { .. } => proxy,
            ClientFrame::Broadcast { .. } => broadcast,
        }
    }
}
