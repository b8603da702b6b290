//! The part of the keys that a node exchanges with one peer, if either is a restricted worker node.
//!
//! A restricted node is a leaf of every push tree. It gets only the keys of its namespaces, and its
//! peers take only those from it. Its clock covers writes whose keys it never got, so a peer believes
//! that clock only for the leaf's own writers, unless the leaf has all of the peer's namespaces.

use quorate_types::NodeId;
use quorate_types::gossip::{Clock, Dot, Writer};
use quorate_types::restriction::{Restriction, Restrictions};

use crate::knowledge::Knowledge;
use crate::store::path;

/// The writers of one leaf that a peer remembers, so that a leaf cannot displace other nodes'
/// writers. The writes of further ones still merge, and spread by anti-entropy.
const LEAF_WRITERS_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    peer: NodeId,
    own: Option<&'a Restriction>,
    theirs: Option<&'a Restriction>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(restrictions: &'a Restrictions, node: NodeId, peer: NodeId) -> Self {
        let of = |node| restrictions.get(&node).map(|restriction| &**restriction);
        Self { peer, own: of(node), theirs: of(peer) }
    }

    /// Whether the peer is a leaf.
    pub(crate) const fn is_leaf(&self) -> bool {
        self.theirs.is_some()
    }

    /// The ordered starts of the paths that both nodes may hold, or `None` for all paths. Receipts
    /// are in no namespace.
    pub(crate) fn prefixes(&self) -> Option<Vec<String>> {
        let limited = || self.own.into_iter().chain(self.theirs).filter(|it| it.is_limited());
        let namespaces = limited().next()?.namespaces.iter();
        let shared = namespaces.filter(|namespace| limited().all(|it| it.allows(namespace)));
        let mut prefixes: Vec<_> = shared.map(|namespace| path(namespace, "")).collect();
        prefixes.sort_unstable();
        Some(prefixes)
    }

    /// Returns a test for the paths that both nodes may hold.
    pub(crate) fn filter(&self) -> impl Fn(&str) -> bool + use<> {
        let prefixes = self.prefixes();
        move |path| prefixes.as_ref().is_none_or(|all| all.iter().any(|it| path.starts_with(it)))
    }

    /// Whether the peer's word about a writer counts.
    pub(crate) fn vouches_for(&self, writer: Writer, knowledge: &Knowledge) -> bool {
        let mut clock: Clock = [Dot { writer, counter: 1 }].into_iter().collect();
        self.project(&mut clock, knowledge);
        !clock.dots().is_empty()
    }

    /// Removes from a clock of the peer the writers about which its word does not count.
    pub(crate) fn project(&self, clock: &mut Clock, knowledge: &Knowledge) {
        let Some(theirs) = self.theirs else { return };
        if self.own.is_some_and(|own| theirs.includes(own)) {
            return;
        }
        let seen = knowledge.seen();
        let known = seen.dots().iter().filter(|dot| dot.writer.node == self.peer).count();
        let writers = clock.dots().iter().map(|dot| dot.writer);
        let new = writers.filter(|writer| writer.node == self.peer && seen.get(*writer) == 0);
        let admitted: Vec<_> = new.take(LEAF_WRITERS_MAX.saturating_sub(known)).collect();
        clock.retain(|dot| {
            dot.writer.node == self.peer
                && (seen.get(dot.writer) > 0 || admitted.contains(&dot.writer))
        });
    }
}
