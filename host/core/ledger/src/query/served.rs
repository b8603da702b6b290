//! Finds the requirements of waiting tasks that some agent may meet, without visiting the others.
//!
//! Requirements are sorted by namespace and then by capability. So after one whose namespace or
//! first capability nobody offers, the search jumps to the next name that somebody does.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_types::Requirements;

use crate::ledger::Ledger;
use crate::system::agents::Kind;
use crate::system::records::Agent;

/// The namespaces and capabilities of some agents. Each method returns the first name from `start`.
pub(super) trait Offered {
    fn namespace_from(&self, start: &str) -> Option<&str>;
    fn capability_from(&self, start: &str) -> Option<&str>;
}

impl Offered for Agent {
    fn namespace_from(&self, start: &str) -> Option<&str> {
        Some(self.spec.namespace.as_str()).filter(|own| *own >= start)
    }

    fn capability_from(&self, start: &str) -> Option<&str> {
        self.spec.capabilities.names().iter().map(String::as_str).find(|own| *own >= start)
    }
}

/// The system group's ledger offers the names of all agents.
impl Offered for Ledger {
    fn namespace_from(&self, start: &str) -> Option<&str> {
        name_from(self, Kind::Namespace, start)
    }

    fn capability_from(&self, start: &str) -> Option<&str> {
        name_from(self, Kind::Capability, start)
    }
}

fn name_from<'a>(system: &'a Ledger, kind: Kind, start: &str) -> Option<&'a str> {
    let names = system.system.agents().index().names(kind);
    let mut later = names.range::<_, str>((Bound::Included(start), Bound::Unbounded));
    later.next().map(|(name, _agents)| &**name)
}

/// The entries whose namespace and first capability are offered, in order.
pub(super) fn served<'a, V>(
    waiting: &'a OrdMap<Arc<Requirements>, V>,
    offered: &'a dyn Offered,
) -> impl Iterator<Item = (&'a Arc<Requirements>, &'a V)> {
    let mut entries = waiting.range::<_, Requirements>(..);
    std::iter::from_fn(move || {
        loop {
            let entry @ (wanted, _value) = entries.next()?;
            let namespace = offered.namespace_from(&wanted.namespace)?;
            let next = if namespace == wanted.namespace {
                let Some(first) = wanted.capabilities.names().first() else { return Some(entry) };
                match offered.capability_from(first) {
                    Some(capability) if capability == first => return Some(entry),
                    Some(capability) => lowest(namespace.to_owned(), Some(capability)),
                    None => lowest(format!("{namespace}\0"), None),
                }
            } else {
                lowest(namespace.to_owned(), None)
            };
            entries = waiting.range::<_, Requirements>(next..);
        }
    })
}

fn lowest(namespace: String, capability: Option<&str>) -> Requirements {
    let capabilities = capability.into_iter().map(str::to_owned).collect();
    Requirements { namespace, capabilities, ..Requirements::default() }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const NAMES: [&str; 2] = ["20", "7"];

    #[derive(Default)]
    struct Counting {
        visits: Cell<usize>,
    }

    impl Offered for Counting {
        fn namespace_from(&self, start: &str) -> Option<&str> {
            self.visits.set(self.visits.get() + 1);
            self.capability_from(start)
        }

        fn capability_from(&self, start: &str) -> Option<&str> {
            NAMES.into_iter().find(|name| *name >= start)
        }
    }

    #[test]
    fn search_finds_all_served_requirements_and_visits_few_others() {
        let mut waiting = OrdMap::new();
        for namespace in (0..100).map(|number| number.to_string()) {
            waiting.insert(Arc::new(lowest(namespace.clone(), None)), ());
            for capability in (0..100).map(|number| number.to_string()) {
                waiting.insert(Arc::new(lowest(namespace.clone(), Some(&capability))), ());
            }
        }
        let is_offered = |name: &String| NAMES.contains(&name.as_str());
        let expected = waiting.iter().filter(|(wanted, ())| {
            is_offered(&wanted.namespace) && wanted.capabilities.names().iter().all(is_offered)
        });

        let offered = Counting::default();
        assert_eq!(Vec::from_iter(served(&waiting, &offered)), Vec::from_iter(expected));
        assert_eq!(offered.visits.get(), 15);
    }
}
