//! The compact encoding of a call between nodes: an array without field names, which took longer to
//! write and match than the values. A new field therefore needs a new frame.

use bytes::Bytes;
use quorate_types::TraceId;
use quorate_types::span::SpanId;
use quorate_types::view::CallSpec;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The body is last, so that the frame's buffer grows at most once.
type Fields = (String, Vec<String>, String, u64, bool, TraceId, Option<SpanId>, Bytes);

pub(crate) fn serialize<S: Serializer>(spec: &CallSpec, serializer: S) -> Result<S::Ok, S::Error> {
    let CallSpec {
        namespace,
        capabilities,
        content_type,
        body,
        deadline_ms,
        idempotent,
        trace,
        parent,
        key: _,
        broadcast: _,
        hints: _,
        http: _,
    } = spec;
    (namespace, capabilities, content_type, deadline_ms, idempotent, trace, parent, body)
        .serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<CallSpec>, D::Error> {
    let (namespace, capabilities, content_type, deadline_ms, idempotent, trace, parent, body) =
        Fields::deserialize(from)?;
    Ok(Box::new(CallSpec {
        namespace,
        capabilities,
        content_type,
        body,
        deadline_ms,
        idempotent,
        trace,
        parent,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    }))
}
