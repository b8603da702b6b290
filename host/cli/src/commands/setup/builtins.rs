//! The built-in plugins as a cluster knows them.
//!
//! Each build of the binary can have other components under the same names. A node accepts only its
//! own without a signature, so a name stands for the node's build.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_client::Client;
use quorate_node::builtin;
use quorate_node::preflight::declared_name;
use quorate_types::{Digest, Payload};

use crate::output::warn;

#[derive(Default)]
pub(super) struct Builtins {
    /// The build that each name stands for.
    current: BTreeMap<String, (Digest, Bytes)>,
    /// The name of each known build.
    names: BTreeMap<Digest, String>,
    /// The builds of the node's earlier binaries, of which it records only the digests.
    unnamed: BTreeSet<Digest>,
}

impl Builtins {
    pub(super) async fn read(client: &Client) -> anyhow::Result<Self> {
        let mut builtins = Self::default();
        for own in builtin::all() {
            builtins.insert(own.name.to_owned(), Bytes::from_static(own.bytes));
        }

        let of_node = client.builtin_plugins().await?;
        for (name, component) in of_node.components {
            if let Payload::Inline(component) = component {
                builtins.insert(name, component);
            }
        }
        builtins.unnamed = of_node.earlier;
        Ok(builtins)
    }

    fn insert(&mut self, name: String, component: Bytes) {
        let digest = Digest::of(&component);
        self.names.insert(digest, name.clone());
        self.current.insert(name, (digest, component));
    }

    /// Learns the name of a component in use, if it is an earlier build of a built-in plugin.
    pub(super) async fn identify(&mut self, client: &Client, digest: Digest) {
        if !self.unnamed.remove(&digest) || self.names.contains_key(&digest) {
            return;
        }

        // The change at hand may be the very one that replaces an unreadable component.
        match name_of(client, digest).await {
            Ok(Some(name)) if self.current.contains_key(&name) => {
                self.names.insert(digest, name);
            }
            Ok(_unknown) => {}
            Err(error) => {
                warn(format!("cannot identify the built-in plugin {}: {error}", digest.short()));
            }
        }
    }

    pub(super) fn component(&self, name: &str) -> Option<Bytes> {
        self.current.get(name).map(|(_digest, component)| component.clone())
    }

    /// The name of the built-in plugin of which this is any build.
    pub(super) fn name(&self, digest: Digest) -> Option<&str> {
        self.names.get(&digest).map(String::as_str)
    }

    /// Maps any build of a built-in plugin to the current one, and another component to itself.
    pub(super) fn current(&self, digest: Digest) -> Digest {
        self.name(digest).map_or(digest, |name| self.current[name].0)
    }

    /// Whether the component `in_use` is the `wanted` one, or another build of that built-in plugin.
    pub(super) fn satisfies(&self, in_use: Digest, wanted: Digest) -> bool {
        in_use == wanted || self.current(in_use) == wanted
    }
}

async fn name_of(client: &Client, digest: Digest) -> anyhow::Result<Option<String>> {
    let component = client.get_blob(digest).await?;
    declared_name(&component).map_err(anyhow::Error::msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_stands_for_the_nodes_build() {
        let own = Digest::of(b"own");
        let of_node = Digest::of(b"node's");
        let custom = Digest::of(b"custom");
        let mut builtins = Builtins::default();

        builtins.insert("zone".to_owned(), Bytes::from_static(b"own"));
        builtins.insert("zone".to_owned(), Bytes::from_static(b"node's"));

        assert_eq!(builtins.component("zone"), Some(Bytes::from_static(b"node's")));
        assert!(builtins.satisfies(own, of_node));
        assert!(!builtins.satisfies(custom, of_node));
        assert_eq!(builtins.name(custom), None);
    }
}
