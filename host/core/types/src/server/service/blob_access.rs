//! The questions and the changes by which blobs are kept to their namespaces.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::Digest;

/// The use that a caller who is limited to namespaces makes of blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobAccess {
    /// The caller reads the blob, or makes it a value. Fails with `NotFound` if it may not.
    Read(Digest),
    /// The caller stores a value with these digests, which must give it no further blobs.
    Mention(BTreeSet<Digest>),
    /// The caller has sent this blob's content, which is about to be stored.
    Upload(Digest),
}

/// Changes the rights to blobs that no reference implies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobRightsChange {
    /// A caller that has all these namespaces may read the blob.
    Own(Digest, BTreeSet<String>),
    /// Mentions in these namespaces give no access to these blobs.
    Bar(Vec<Digest>, BTreeSet<String>),
    /// Drops the rights to these deleted blobs, skipping those that have changed recently.
    Forget(Vec<Digest>),
}
