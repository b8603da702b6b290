//! The index of the agents that are not retired. Each property of an agent is a tag with a bitmap,
//! and a lookup intersects the bitmaps of its tags. The index is derived from the agent records, so
//! it is neither stored nor hashed.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::{AgentId, CapabilitySet, NodeId};

use crate::agent_set::{AgentSet, intersection};
use crate::system::records::Agent;

/// A property by which agents are found. Names are not qualified by a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag<'a> {
    /// The agent is not retired, like every agent in the index.
    Registered,
    /// The agent is neither down nor a standby.
    Active,
    /// The agent runs inside its node's process.
    Hosted,
    /// The agent is an external worker.
    External,
    /// The agent takes calls.
    Callable,
    /// The agent names no queue, and so serves all of them.
    AnyQueue,
    /// The agent is hosted by this node, or registered through it.
    Node(NodeId),
    /// The agent belongs to this namespace.
    Namespace(&'a str),
    /// The agent has this capability.
    Capability(&'a str),
    /// The agent names this queue.
    Queue(&'a str),
    /// The agent has this version.
    Version(&'a str),
}

impl<'a> Tag<'a> {
    /// The tags of the agents that have all `capabilities`, in one namespace or in any.
    pub fn all_of(namespace: Option<&'a str>, capabilities: &'a CapabilitySet) -> Vec<Self> {
        let capabilities = capabilities.names().iter().map(|name| Self::Capability(name));
        capabilities.chain(namespace.map(Self::Namespace)).collect()
    }

    const fn key(self) -> Key<'a> {
        match self {
            Self::Registered => Key::Plain(Tag::Registered),
            Self::Active => Key::Plain(Tag::Active),
            Self::Hosted => Key::Plain(Tag::Hosted),
            Self::External => Key::Plain(Tag::External),
            Self::Callable => Key::Plain(Tag::Callable),
            Self::AnyQueue => Key::Plain(Tag::AnyQueue),
            Self::Node(node) => Key::Plain(Tag::Node(node)),
            Self::Namespace(name) => Key::Named(Kind::Namespace, name),
            Self::Capability(name) => Key::Named(Kind::Capability, name),
            Self::Queue(name) => Key::Named(Kind::Queue, name),
            Self::Version(name) => Key::Named(Kind::Version, name),
        }
    }
}

/// The kinds of tags that have a name.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Namespace,
    Capability,
    Queue,
    Version,
}

enum Key<'a> {
    Plain(Tag<'static>),
    Named(Kind, &'a str),
}

/// The bitmap of each tag that at least one agent has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgentIndex {
    plain: OrdMap<Tag<'static>, AgentSet>,
    named: [OrdMap<Arc<str>, AgentSet>; 4],
}

impl AgentIndex {
    /// Reindexes an agent whose record has changed. Only the tags that differ are touched.
    pub(super) fn update(&mut self, id: AgentId, before: Option<&Agent>, after: Option<&Agent>) {
        let (before, after) = (tags_of(before), tags_of(after));
        for tag in before.iter().filter(|tag| after.binary_search(tag).is_err()) {
            self.change(*tag, |set| set.remove(id));
        }
        for tag in after.iter().filter(|tag| before.binary_search(tag).is_err()) {
            self.change(*tag, |set| set.insert(id));
        }
    }

    fn change(&mut self, tag: Tag<'_>, change: impl FnOnce(&mut AgentSet)) {
        let mut set = self.get(tag).cloned().unwrap_or_default();
        change(&mut set);
        match (tag.key(), set.is_empty()) {
            (Key::Plain(tag), true) => self.plain.remove(&tag),
            (Key::Plain(tag), false) => self.plain.insert(tag, set),
            (Key::Named(kind, name), true) => self.named[kind as usize].remove(name),
            (Key::Named(kind, name), false) => self.named[kind as usize].insert(name.into(), set),
        };
    }

    fn get(&self, tag: Tag<'_>) -> Option<&AgentSet> {
        match tag.key() {
            Key::Plain(tag) => self.plain.get(&tag),
            Key::Named(kind, name) => self.names(kind).get(name),
        }
    }

    /// The agents of each name of one kind.
    pub(crate) const fn names(&self, kind: Kind) -> &OrdMap<Arc<str>, AgentSet> {
        &self.named[kind as usize]
    }

    /// The agents from id `from` on that have all `tags` and are not in `except`, in ascending order.
    pub(crate) fn find(
        &self,
        tags: &[Tag<'_>],
        except: Option<AgentSet>,
        from: AgentId,
    ) -> impl Iterator<Item = AgentId> + use<'_> {
        intersection(self.sets(tags).unwrap_or_default(), except, from)
    }

    /// The bitmaps of `tags`, or `None` if no agent has one of them.
    pub(crate) fn sets(&self, tags: &[Tag<'_>]) -> Option<Vec<&AgentSet>> {
        let tags = if tags.is_empty() { &[Tag::Registered][..] } else { tags };
        tags.iter().map(|tag| self.get(*tag)).collect()
    }
}

/// An agent's tags, sorted.
fn tags_of(agent: Option<&Agent>) -> Vec<Tag<'_>> {
    let Some(agent) = agent.filter(|agent| agent.retired.is_none()) else { return Vec::new() };
    let Agent { spec, options, .. } = agent;
    let mut tags = Tag::all_of(Some(&spec.namespace), &spec.capabilities);
    let place = if spec.hosted { Tag::Hosted } else { Tag::External };
    tags.extend([Tag::Registered, Tag::Node(spec.node), place]);
    tags.extend(agent.is_active().then_some(Tag::Active));
    tags.extend(agent.takes_calls().then_some(Tag::Callable));
    tags.extend(options.queues.is_empty().then_some(Tag::AnyQueue));
    tags.extend(options.queues.iter().map(|name| Tag::Queue(name)));
    tags.extend(agent.profile.version.as_deref().map(Tag::Version));
    // The first is `version`.
    tags.extend(agent.profile.sources.iter().skip(1).map(|source| Tag::Version(&source.name)));
    tags.sort_unstable();
    tags.dedup();
    tags
}
