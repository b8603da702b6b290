//! The node that responses have named as the leader. Writes that go there need no forwarding.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_types::http::HEADER_LEADER;
use reqwest::Url;
use reqwest::header::HeaderMap;

/// Other nodes may name a leader that this client cannot reach, and each attempt costs time. The
/// pause doubles with each failure in a row.
const DISTRUST: Duration = Duration::from_secs(5);
const DISTRUST_MAX: Duration = Duration::from_secs(320);

#[derive(Default)]
pub(crate) struct LeaderHint(Mutex<State>);

/// Nodes are indexes into the client's list.
#[derive(Default)]
struct State {
    leader: Option<usize>,
    /// The node that failed last, the time of that, and the pause.
    failed: Option<(usize, Instant, Duration)>,
}

impl LeaderHint {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self) -> Option<usize> {
        self.lock().leader
    }

    /// Notes a successful response. Follows only a URL in `nodes`, so that the token goes to no
    /// address that the user did not give.
    pub(crate) fn learn(&self, from: usize, headers: &HeaderMap, nodes: &[Url], now: Instant) {
        let mut state = self.lock();
        state.failed.take_if(|(failed, ..)| *failed == from);
        let Some(named) = headers.get(HEADER_LEADER) else { return };
        let url = named.to_str().ok().and_then(|text| Url::parse(text).ok());
        let node = nodes.iter().position(|node| Some(node) == url.as_ref());
        let distrusted = state.failed.filter(|(_node, at, pause)| now < *at + *pause);
        state.leader = node.filter(|node| distrusted.is_none_or(|(failed, ..)| failed != *node));
    }

    /// Notes a failed attempt. Of concurrent attempts at the leader, only the first counts.
    pub(crate) fn on_failure(&self, node: usize, now: Instant) {
        let mut state = self.lock();
        if state.leader.take_if(|leader| *leader == node).is_some() {
            let before = state.failed.filter(|(failed, ..)| *failed == node);
            let pause = before.map_or(DISTRUST, |(.., pause)| (2 * pause).min(DISTRUST_MAX));
            state.failed = Some((node, now, pause));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_a_known_node_that_has_not_just_failed() {
        let nodes = ["http://a:1", "https://b"].map(|url| url.parse().expect("a URL"));
        let (hint, start) = (LeaderHint::default(), Instant::now());
        let learn = |url: &str, now| {
            let header = (HEADER_LEADER.parse().expect("a name"), url.parse().expect("a value"));
            hint.learn(0, &HeaderMap::from_iter([header]), &nodes, now);
            hint.get()
        };
        assert_eq!(learn("https://B:443", start), Some(1));
        hint.learn(0, &HeaderMap::new(), &nodes, start);
        assert_eq!(hint.get(), Some(1), "the leader itself sends no header");
        for other in ["http://b", "https://elsewhere", "b"] {
            assert_eq!(learn(other, start), None, "{other}");
        }
        learn("https://b", start);
        hint.on_failure(1, start);
        assert_eq!(learn("https://b", start), None);
        assert_eq!(learn("https://b", start + DISTRUST), Some(1));
        hint.on_failure(1, start);
        assert_eq!(learn("https://b", start + DISTRUST), None, "the pause has doubled");
        hint.learn(1, &HeaderMap::new(), &nodes, start);
        assert_eq!(learn("https://b", start), Some(1), "the node has answered");
    }
}
