//! Checks that every server has a copy of every blob.
//!
//! A digest lets its holder read the blob, and a viewer can get a diagnosis. The findings therefore
//! show only the start of a digest.

use quorate_types::doctor::{BlobFacts, Finding, NodeFacts};
use quorate_types::{Digest, NodeId};

use super::{Facts, list};

/// The digests that a finding names.
const EXAMPLES_MAX: usize = 3;

pub(super) fn check(facts: &Facts) -> impl Iterator<Item = Finding> {
    let missing = reports(facts).filter_map(|(node, blobs)| missing(facts, node, blobs));
    lost(facts).into_iter().chain(missing)
}

/// Names the servers that have answered without an account of their blobs.
pub(super) fn unchecked(facts: &Facts) -> Option<String> {
    let is_unchecked = |node: &NodeId| facts.node(*node).is_some_and(|it| it.blobs.is_none());
    let nodes: Vec<_> = servers(facts).filter(is_unchecked).collect();
    let reason = "the server has just started";
    (!nodes.is_empty()).then(|| format!("blobs of {}: {reason}", list(&nodes)))
}

fn servers(facts: &Facts) -> impl Iterator<Item = NodeId> {
    facts.members.iter().filter(|it| it.role.is_server()).map(|it| it.member.node)
}

fn reports(facts: &Facts) -> impl Iterator<Item = (NodeId, &BlobFacts)> {
    facts.nodes().filter_map(|NodeFacts { node, blobs, .. }| Some((*node, blobs.as_ref()?)))
}

/// Every server comes to report the same lost blobs, so the cluster gets one finding.
fn lost(facts: &Facts) -> Option<Finding> {
    let (_node, blobs) = reports(facts).max_by_key(|(_node, blobs)| blobs.lost)?;
    if blobs.lost == 0 {
        return None;
    }

    let named = usize::try_from(blobs.lost).unwrap_or(usize::MAX).min(EXAMPLES_MAX);
    let examples: Vec<_> = blobs.examples.iter().take(named).map(Digest::short).collect();
    Some(Finding::new(
        "blobs-lost",
        format!("no server has a valid copy of {} that records refer to", count(blobs.lost)),
        format!("every copy is missing or corrupt; the digests include {}", list(&examples)),
        "`quorate cluster backup FILE` lists each blob with its task, key or plugin; upload the \
         content again with `quorate blob put FILE`, copy it from an older backup with `quorate \
         storage import-blobs`, or remove the records",
    ))
}

fn missing(facts: &Facts, node: NodeId, blobs: &BlobFacts) -> Option<Finding> {
    let missing = blobs.missing.saturating_sub(blobs.lost);
    if missing == 0 {
        return None;
    }

    let summary = format!("{node} has no valid copy of {}", count(missing));
    if blobs.lacks_space {
        let cause = "its disk has no space for them, and every server stores every blob";
        let repair = format!("enlarge the volume of {node}; it then copies the blobs by itself");
        return Some(Finding::new("blobs-no-space", summary, cause, repair).at(node));
    }

    let unreachable = facts.node(node).map_or(&[][..], |own| &own.unreachable);
    let away: Vec<_> = servers(facts).filter(|server| unreachable.contains(server)).collect();
    let (cause, repair) = match away.first() {
        Some(first) if blobs.copying == 0 => (
            format!("no server that it reaches has them, and it cannot reach {}", list(&away)),
            format!(
                "start {}; if a server is gone for good, give up its blobs, such as with `quorate \
                 cluster member remove {} --accept-data-loss`",
                list(&away),
                first.0
            ),
        ),
        Some(_) | None => (
            "it is copying them from its peers, because it is new, was away or found damaged copies"
                .to_owned(),
            "wait until `quorate member ls` shows no missing blobs, and keep the other servers \
             running"
                .to_owned(),
        ),
    };
    Some(Finding::new("blobs-missing", summary, cause, repair).at(node))
}

fn count(blobs: u64) -> String {
    if blobs == 1 { "1 blob".to_owned() } else { format!("{blobs} blobs") }
}
