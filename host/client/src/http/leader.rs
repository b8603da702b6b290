//! The node that responses have named as the leader. Writes that go there need no forwarding.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_types::http::HEADER_LEADER;
use reqwest::Url;
use reqwest::header::HeaderMap;

/// Other nodes may name a leader that this client cannot reach, and each attempt costs time.
const DISTRUST: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct LeaderHint(Mutex<State>);

/// Nodes are indexes into the client's list.
#[derive(Default)]
struct State {
    leader: Option<usize>,
    failed: Option<(usize, Instant)>,
}

impl LeaderHint {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self) -> Option<usize> {
        self.lock().leader
    }

    /// Follows only a URL in `nodes`, so that the token goes to no address that the user did not give.
    pub(crate) fn learn(&self, headers: &HeaderMap, nodes: &[Url], now: Instant) {
        let Some(named) = headers.get(HEADER_LEADER) else { return };
        let url = named.to_str().ok().and_then(|text| Url::parse(text).ok());
        let node = nodes.iter().position(|node| Some(node) == url.as_ref());
        let mut state = self.lock();
        let distrusted = state.failed.filter(|(_node, at)| now < *at + DISTRUST);
        state.leader = node.filter(|node| distrusted.is_none_or(|(failed, _at)| failed != *node));
    }

    pub(crate) fn on_failure(&self, node: usize, now: Instant) {
        *self.lock() = State { leader: None, failed: Some((node, now)) };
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
            hint.learn(&HeaderMap::from_iter([header]), &nodes, now);
            hint.get()
        };
        assert_eq!(learn("https://B:443", start), Some(1));
        hint.learn(&HeaderMap::new(), &nodes, start);
        assert_eq!(hint.get(), Some(1), "the leader itself sends no header");
        for other in ["http://b", "https://elsewhere", "b"] {
            assert_eq!(learn(other, start), None, "{other}");
        }
        hint.on_failure(1, start);
        assert_eq!(learn("https://b", start), None);
        assert_eq!(learn("https://b", start + DISTRUST), Some(1));
    }
}
