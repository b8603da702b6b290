//! Chooses the nodes to which a worker talks.
//!
//! The worker takes its work from one node, its home. It leaves a home that is draining, silent or
//! without a quorum, but only once another node is ready. If the home names the leader, commits go
//! there directly.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::problem::ProblemKind;
use quorate_types::worker_stream::NodeStatus;

use super::batching::Lane;
use super::{ChannelId, Fault, RETRY_PAUSE};

/// Connecting takes milliseconds on a LAN.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The same, after a round in which no node has answered. They may all be overloaded.
const SLOW_DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two searches for a better home.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// A home that is not ready gets this long for an election.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// A home may name a leader that this worker cannot reach, and a proxy may drop every upgrade. The
/// pause before the next try doubles between these limits.
const DISTRUST_MIN: Duration = Duration::from_secs(2);
const DISTRUST_MAX: Duration = Duration::from_secs(320);

/// A way to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    /// The stream, or the empty POST that has found the route.
    pub(super) id: ChannelId,
    pub(super) node: usize,
    pub(super) is_post: bool,
}

struct Home {
    route: Route,
    /// The time of its last answer that needed a quorum.
    served_at: Time,
    /// Whether the node is draining, or has no quorum.
    is_unfit: bool,
}

/// One round of dials, which tries each node once.
struct Search {
    /// The next dial, or the running one and its deadline.
    node: usize,
    is_post: bool,
    running: Option<(ChannelId, Time)>,
    tried: usize,
    /// The latest refusal by a node.
    refusal: Option<Fault>,
    unusable: usize,
}

/// A pause that doubles with each failure in a row.
struct Distrust {
    until: Time,
    next: Duration,
}

impl Distrust {
    const NONE: Self = Self { until: Time::ZERO, next: DISTRUST_MIN };

    fn on_failure(&mut self, now: Time) {
        self.until = now + self.next;
        self.next = DISTRUST_MAX.min(2 * self.next);
    }
}

pub(super) struct Routes {
    urls: Vec<String>,
    home: Option<Home>,
    search: Option<Search>,
    /// The start of the next search, and its first node.
    next_search: Option<(Time, usize)>,
    /// The start of the latest search, and whether it has found nothing.
    last_search: (Time, bool),
    upgrades: Distrust,
    /// Whether the latest home was reached with POSTs.
    was_post: bool,
    leader: Option<Route>,
    /// The node that the home has named, and the running dial to it.
    named_leader: Option<usize>,
    leader_dial: Option<(ChannelId, Time)>,
    leaders: Distrust,
    fatal: Option<Fault>,
}

impl Routes {
    pub(super) fn new(now: Time, urls: Vec<String>, first: usize) -> Self {
        assert!(first < urls.len(), "a worker needs a node");
        Self {
            urls,
            home: None,
            search: None,
            next_search: Some((now, first)),
            last_search: (now, false),
            upgrades: Distrust::NONE,
            was_post: false,
            leader: None,
            named_leader: None,
            leader_dial: None,
            leaders: Distrust::NONE,
            fatal: None,
        }
    }

    pub(super) fn home(&self) -> Option<Route> {
        self.home.as_ref().map(|home| home.route)
    }

    pub(super) const fn fatal(&self) -> Option<&Fault> {
        self.fatal.as_ref()
    }

    pub(super) fn for_lane(&self, lane: Lane) -> Option<Route> {
        self.leader.filter(|_leader| lane == Lane::Commits).or(self.home())
    }

    pub(super) fn uses(&self, id: ChannelId) -> bool {
        [self.home(), self.leader].into_iter().flatten().any(|route| route.id == id)
    }

    fn dials(&self) -> impl Iterator<Item = (ChannelId, Time)> {
        self.search.as_ref().and_then(|search| search.running).into_iter().chain(self.leader_dial)
    }

    pub(super) fn is_dialling(&self, id: ChannelId) -> bool {
        self.dials().any(|(dial, _deadline)| dial == id)
    }

    pub(super) fn expired_dial(&self, now: Time) -> Option<ChannelId> {
        self.dials().find(|(_dial, deadline)| *deadline <= now).map(|(dial, _deadline)| dial)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let search_at = match &self.search {
            Some(search) => search.running.is_none().then_some(Time::ZERO),
            None => self.next_search.map(|(at, _node)| at),
        };
        let leader_at = self.wanted_leader().map(|_route| self.leaders.until);
        self.dials().map(|(_dial, deadline)| deadline).chain(search_at).chain(leader_at).min()
    }

    /// The next route to try, whose channel gets this number.
    pub(super) fn poll_dial(&mut self, now: Time, id: ChannelId) -> Option<Route> {
        if self.search.is_none()
            && let Some((_at, node)) = self.next_search.take_if(|(at, _node)| *at <= now)
        {
            self.last_search.0 = now;
            self.search = Some(Search {
                node,
                is_post: self.starts_with_post(),
                running: None,
                tried: 0,
                refusal: None,
                unusable: 0,
            });
        }

        if let Some(search) = self.search.as_mut().filter(|search| search.running.is_none()) {
            let is_slow = self.last_search.1 && self.home.is_none();
            search.running =
                Some((id, now + if is_slow { SLOW_DIAL_TIMEOUT } else { DIAL_TIMEOUT }));
            return Some(Route { id, node: search.node, is_post: search.is_post });
        }

        let (node, is_post) = self.wanted_leader().filter(|_route| self.leaders.until <= now)?;
        self.leader_dial = Some((id, now + DIAL_TIMEOUT));
        Some(Route { id, node, is_post })
    }

    /// A proxy may never answer an upgrade, and a worker without a home cannot wait for that.
    const fn starts_with_post(&self) -> bool {
        self.was_post && self.home.is_none()
    }

    /// The leader to dial, which is taken to be behind the same kind of proxy as the home.
    fn wanted_leader(&self) -> Option<(usize, bool)> {
        let is_wanted = self.leader.is_none() && self.leader_dial.is_none();
        Some((self.named_leader.filter(|_node| is_wanted)?, self.home()?.is_post))
    }

    pub(super) fn on_status(&mut self, now: Time, route: Route, status: &NodeStatus) {
        if self.leader_dial.take_if(|(dial, _deadline)| *dial == route.id).is_some() {
            self.leader = Some(route).filter(|route| Some(route.node) == self.named_leader);
        } else if self.is_dialling(route.id) {
            self.on_found(now, route, status);
        }

        if self.leader == Some(route) && status.is_draining {
            self.drop_leader(now);
        }
        if let Some(home) = self.home.as_mut().filter(|home| home.route == route) {
            let is_unfit = status.is_draining || !status.is_ready;
            if std::mem::replace(&mut home.is_unfit, is_unfit) != is_unfit {
                let next = (now + ELECTION_GRACE, (route.node + 1) % self.urls.len());
                let upgrade = route.is_post.then_some((self.upgrades.until, route.node));
                self.next_search = if is_unfit { Some(next) } else { upgrade };
            }

            // Only a URL that the user has given gets the token.
            self.named_leader =
                self.urls.iter().position(|url| is_same(url, status.leader.as_deref()));
            self.named_leader.take_if(|leader| *leader == route.node);
            self.leader.take_if(|leader| Some(leader.node) != self.named_leader);

            if status.is_draining {
                self.leave(now, route);
            }
        }
    }

    fn on_found(&mut self, now: Time, route: Route, status: &NodeStatus) {
        if self.home.is_some() && (status.is_draining || !status.is_ready) {
            return self.try_next_node(now);
        }

        self.search = None;
        self.last_search.1 = false;
        self.home = Some(Home { route, served_at: now, is_unfit: false });
        self.was_post = route.is_post;

        self.next_search = None;
        if route.is_post {
            // The upgrade may have failed only because the node was starting.
            self.upgrades.on_failure(now);
            self.next_search = Some((self.upgrades.until, route.node));
        } else {
            self.upgrades = Distrust::NONE;
        }
    }

    /// Returns whether a search has just ended without a home.
    pub(super) fn on_failed(&mut self, now: Time, route: Route, fault: &Fault) -> bool {
        let is_leader_dial =
            self.leader_dial.take_if(|(dial, _deadline)| *dial == route.id).is_some();
        if is_leader_dial || self.leader == Some(route) {
            self.drop_leader(now);
        } else if self.home.take_if(|home| home.route == route).is_some() {
            // The pause keeps the worker from spinning on a node that closes every stream.
            let at = now.max(self.last_search.0 + RETRY_PAUSE);
            self.next_search = Some((at, (route.node + 1) % self.urls.len()));
        } else if self.is_dialling(route.id) {
            self.on_dial_failed(now, fault);
            return self.search.is_none() && self.home.is_none() && self.fatal.is_none();
        }
        false
    }

    fn on_dial_failed(&mut self, now: Time, fault: &Fault) {
        let Some(search) = &mut self.search else { return };
        let has_timed_out = search.running.take().is_some_and(|(_dial, deadline)| deadline <= now);

        // A node calls the request invalid if a proxy has dropped the upgrade. Other proxies refuse it,
        // or never answer.
        let may_be_proxy = match fault {
            Fault::Refused(problem) => problem.kind == ProblemKind::Invalid,
            Fault::Lost(_) | Fault::TooLarge(_) => !has_timed_out || self.last_search.1,
            Fault::Unusable(_) => false,
        };
        if may_be_proxy && !search.is_post {
            search.is_post = true;
            return;
        }

        if matches!(fault, Fault::Unusable(_)) {
            search.unusable += 1;
        }
        // Another node may have a valid certificate, or may not know of a revocation yet.
        if search.unusable == self.urls.len() || (fault.kind().is_some() && !fault.is_transient()) {
            search.refusal = Some(fault.clone());
        }
        self.try_next_node(now);
    }

    fn try_next_node(&mut self, now: Time) {
        let is_post = self.starts_with_post();
        let Some(search) = &mut self.search else { return };
        search.running = None;
        search.is_post = is_post;
        search.node = (search.node + 1) % self.urls.len();
        search.tried += 1;
        if search.tried < self.urls.len() {
            return;
        }

        let first = search.node;
        let refusal = search.refusal.take();
        self.search = None;
        self.last_search.1 = true;

        self.next_search = match &self.home {
            None if refusal.is_some() => {
                self.fatal = refusal;
                None
            }
            None => Some((now + RETRY_PAUSE, first)),
            Some(home) if home.is_unfit => Some((now + SEARCH_PAUSE, first)),
            Some(home) => home.route.is_post.then_some((now + DISTRUST_MAX, home.route.node)),
        };
    }

    pub(super) fn on_served(&mut self, now: Time, route: Route) {
        if self.leader == Some(route) {
            self.leaders = Distrust::NONE;
        }
        if let Some(home) = self.home.as_mut().filter(|home| home.route == route) {
            home.served_at = now;
        }
    }

    /// A request that was sent at this time has found no quorum, or has got no answer.
    pub(super) fn on_outage(&mut self, now: Time, route: Route, sent_at: Time) {
        // A node that has served since may lack only the leader of one shard, as all others do.
        let has_served =
            self.home.as_ref().is_some_and(|home| home.route == route && home.served_at > sent_at);
        if !has_served {
            self.leave(now, route);
        }
    }

    /// Looks for a better route. The node's own URL comes last, and may be a load balancer's.
    pub(super) fn leave(&mut self, now: Time, route: Route) {
        if self.leader == Some(route) {
            self.drop_leader(now);
        } else if self.home() == Some(route) && self.search.is_none() {
            let at = now.max(self.last_search.0 + SEARCH_PAUSE);
            self.next_search = Some((at, (route.node + 1) % self.urls.len()));
        }
    }

    fn drop_leader(&mut self, now: Time) {
        self.leader = None;
        self.leaders.on_failure(now);
    }

    pub(super) fn stop(&mut self) {
        self.home = None;
        self.search = None;
        self.next_search = None;
        self.leader = None;
        self.leader_dial = None;
    }
}

fn is_same(url: &str, other: Option<&str>) -> bool {
    other.is_some_and(|other| url.trim_end_matches('/') == other.trim_end_matches('/'))
}
