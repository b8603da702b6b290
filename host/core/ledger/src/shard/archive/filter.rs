//! The Bloom filter of a pack, by which a search skips the pack without reading its file.
//!
//! A task's *terms* are its queue, each capability, and each label's name with and without its
//! value. A term's SHA-256 is read as eight big-endian u32. Each, modulo the filter's number of bits,
//! selects bit `n % 8` of byte `n / 8`. Filters are stored, so none of this may change.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::queue::{LabelFilter, TaskQuery};
use quorate_types::recovery::TaskSelector;
use quorate_types::session::LABEL_SESSION;
use quorate_types::task::LABEL_FAIRNESS_KEY;
use quorate_types::{Digest, TaskSpec};

use crate::set_hash::digest_of;

/// Gives about one false positive in 1,700 packs.
const BYTES_PER_TERM: usize = 2;
/// With more than eight unique labels per task, false positives rise instead of the memory.
const BYTES_PER_TASK_MAX: usize = 16;
const BYTES_MIN: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Term<'a> {
    Queue(&'a str),
    Capability(&'a str),
    Label(&'a str, Option<&'a str>),
}

impl<'a> Term<'a> {
    fn all_of(task: &'a TaskSpec) -> impl Iterator<Item = Self> {
        // A search also sees these two fields as labels.
        let names =
            task.labels.keys().map(String::as_str).chain([LABEL_FAIRNESS_KEY, LABEL_SESSION]);
        let labels = names
            .filter_map(|name| Some((name, task.label(name)?)))
            .flat_map(|(name, value)| [Self::Label(name, None), Self::Label(name, Some(value))]);

        let capabilities = task.capabilities.iter().map(|name| Self::Capability(name));
        labels.chain(capabilities).chain([Self::Queue(&task.queue)])
    }

    fn hash(self) -> Digest {
        match self {
            Self::Queue(name) => digest_of("term-queue", name),
            Self::Capability(name) => digest_of("term-capability", name),
            Self::Label(name, value) => {
                digest_of("term-label", &(name.to_owned(), value.map(str::to_owned)))
            }
        }
    }
}

/// The bits of a term in a filter of this length, each as a byte's position and a mask.
fn bits(term: &Digest, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
    term.0.as_chunks().0.iter().map(move |word| {
        let bit = u32::from_be_bytes(*word) as usize % (bytes * 8);
        (bit / 8, 1 << (bit % 8))
    })
}

/// The hashes of the terms that every result of a search has.
#[derive(Clone, Debug)]
pub(crate) struct Terms(Vec<Digest>);

impl Terms {
    pub(crate) const NONE: &Self = &Self(Vec::new());

    pub(crate) fn of_query(query: &TaskQuery) -> Self {
        Self::new(query.filter.queue.as_deref(), &query.labels, &query.capabilities)
    }

    pub(crate) fn of_selector(selector: &TaskSelector) -> Self {
        match selector {
            TaskSelector::Matching { queue, labels, capabilities, .. } => {
                Self::new(queue.as_deref(), labels, capabilities)
            }
            TaskSelector::Id(_) => Self::NONE.clone(),
        }
    }

    fn new(queue: Option<&str>, labels: &[LabelFilter], capabilities: &[String]) -> Self {
        let labels = labels.iter().map(|label| Term::Label(&label.name, label.value.as_deref()));
        let capabilities = capabilities.iter().map(|name| Term::Capability(name));
        Self(labels.chain(capabilities).chain(queue.map(Term::Queue)).map(Term::hash).collect())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Empty for a pack that was written below feature level 26, which any search may match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct PackFilter(pub(in crate::shard) Bytes);

impl PackFilter {
    pub(in crate::shard) fn of(tasks: &[TaskSpec]) -> Self {
        let terms: BTreeSet<_> = tasks.iter().flat_map(Term::all_of).collect();
        let bytes = (terms.len() * BYTES_PER_TERM).min(tasks.len() * BYTES_PER_TASK_MAX);

        let mut filter = vec![0; bytes.max(BYTES_MIN)];
        for term in terms {
            for (at, mask) in bits(&term.hash(), filter.len()) {
                filter[at] |= mask;
            }
        }
        Self(filter.into())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether some term certainly occurs in no task of the pack.
    pub(super) fn excludes(&self, terms: &Terms) -> bool {
        let lacks = |term| bits(term, self.0.len()).any(|(at, mask)| self.0[at] & mask == 0);
        !self.is_empty() && terms.0.iter().any(lacks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_of(tasks: usize, labels: usize) -> PackFilter {
        let task = |task: usize| TaskSpec {
            queue: "mail".to_owned(),
            capabilities: vec!["send".to_owned()],
            labels: (0..labels).map(|label| (format!("l{label}"), task.to_string())).collect(),
            ..TaskSpec::default()
        };
        PackFilter::of(&Vec::from_iter((0..tasks).map(task)))
    }

    #[test]
    fn filter_is_small_and_rarely_wrong() {
        let filter = filter_of(1000, 1);
        let may_match = |value: &u32| {
            let label = format!("l0={value}").parse().expect("a filter");
            !filter.excludes(&Terms::new(None, &[label], &[]))
        };
        assert_eq!((0..1000).filter(may_match).count(), 1000);
        assert!((1000..11_000).filter(may_match).count() < 20);

        assert_eq!(filter.0.len(), 2006);
        assert_eq!(filter_of(1000, 0).0.len(), 32);
        assert_eq!(filter_of(100, 30).0.len(), 1600);
    }

    #[test]
    fn stored_format_is_frozen() {
        assert_eq!(
            Digest::of(&filter_of(20, 2).0).to_string(),
            "5a11a1c37ba816f376fc7ced0c623c2e17fe03390e1aa0b3281e4aa3ab056245"
        );
    }
}
