//! The host's side of the resources to which a guest holds handles. The bindings name these types.

use bytes::Bytes;

use crate::agent::node::actions::HeldLock;

/// A lock in an instance's resource table, so that dropping the instance releases it.
#[expect(unreachable_pub, reason = "the generated bindings re-export it")]
pub struct Lock(pub(in crate::agent) Box<dyn HeldLock>);

/// An open blob. The whole content is in memory, because its digest was verified.
#[expect(unreachable_pub, reason = "the generated bindings re-export it")]
#[derive(Debug)]
pub struct Reader {
    pub(in crate::agent) size: u64,
    pub(in crate::agent) rest: Bytes,
}

/// A blob being written.
#[expect(unreachable_pub, reason = "the generated bindings re-export it")]
#[derive(Debug, Default)]
pub struct Writer {
    pub(in crate::agent) content: Vec<u8>,
}
