//! Chooses the names that a server signs for a worker.
//!
//! A worker states its own addresses, so those prove nothing. A name that resolves to the address
//! from which the worker has connected is the worker's, even if another member on that machine has
//! it too. Any other name must belong to no other member, and a restricted worker also needs it in
//! its restriction.

use std::net::IpAddr;
use std::time::Duration;

use quorate_transport::resolve;
use quorate_types::address::Address;
use quorate_types::member::MemberDetail;
use quorate_types::restriction::Restriction;
use quorate_types::{NodeId, parse};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Leaves the worker, which waits for three seconds, time for the rest of its check-in.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The names of one request that are looked up. Each lookup takes a thread.
const LOOKUPS_MAX: usize = 8;

/// A worker that asks for a certificate.
pub(super) struct Requester<'a> {
    pub(super) node: NodeId,
    pub(super) host: IpAddr,
    pub(super) restriction: Option<&'a Restriction>,
}

fn normal(name: &str) -> String {
    let name = name.trim_matches(['[', ']']).trim_end_matches('.');
    name.parse::<IpAddr>()
        .map_or_else(|_name| name.to_ascii_lowercase(), |ip| ip.to_canonical().to_string())
}

/// Whether a certificate for `name` is valid for `host`.
fn covers(name: &str, host: &str) -> bool {
    name == host || name.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

fn hosts_of(MemberDetail { member, .. }: &MemberDetail) -> impl Iterator<Item = String> {
    let peer = member.address.parse::<Address>().ok().map(|address| address.host());
    let api =
        member.api.as_deref().and_then(|url| Some(parse::url(url).ok()?.host_str()?.to_owned()));
    peer.into_iter().chain(api).map(|host| normal(&host))
}

impl Requester<'_> {
    fn is_free(&self, name: &str, members: &[MemberDetail]) -> bool {
        if name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
            return true;
        }
        let others = members.iter().filter(|it| it.member.node != self.node);
        !others.flat_map(hosts_of).any(|host| covers(name, &host))
            && self
                .restriction
                .is_none_or(|it| it.hosts.iter().any(|host| covers(&normal(host), name)))
    }

    /// Divides the requested names into those to sign and those to leave out.
    pub(super) async fn choose(
        &self,
        names: Vec<String>,
        members: &[MemberDetail],
    ) -> (Vec<String>, Vec<String>) {
        let is_free = |name: &String| self.is_free(&normal(name), members);
        let (mut lookups, own) = (JoinSet::new(), self.host.to_canonical());
        for name in names.iter().filter(|name| !is_free(name)).take(LOOKUPS_MAX).cloned() {
            lookups.spawn(async move { resolves_to(&normal(&name), own).await.then_some(name) });
        }
        let proven: Vec<String> = lookups.join_all().await.into_iter().flatten().collect();
        names.into_iter().partition(|name| is_free(name) || proven.contains(name))
    }
}

async fn resolves_to(name: &str, own: IpAddr) -> bool {
    let is_own = |ip: IpAddr| ip.to_canonical() == own || ip.is_loopback() && own.is_loopback();
    if let Ok(ip) = name.parse() {
        return is_own(ip);
    }
    let Ok(address) = Address::parse_or_port(name, 1) else { return false };
    let records = timeout(LOOKUP_TIMEOUT, resolve(&address)).await;
    matches!(records, Ok(Ok(records)) if records.iter().any(|record| is_own(record.ip())))
}

#[cfg(test)]
mod tests {
    use quorate_types::Incarnation;
    use quorate_types::view::MemberView;

    use super::*;

    fn members() -> Vec<MemberDetail> {
        let member = |node, address: &str, api: &str| MemberDetail {
            member: MemberView {
                node: NodeId(node),
                name: String::new(),
                peer: String::new(),
                address: address.to_owned(),
                api: Some(api.to_owned()),
                status: String::new(),
                incarnation: Incarnation(1),
            },
            role: Default::default(),
            labels: Default::default(),
        };
        vec![
            member(1, "192.0.2.1:7401", "https://Server.example:7400"),
            member(2, "192.0.2.2:7401", "https://[2001:db8::2]:7400"),
            member(3, "192.0.2.2:7403", "https://worker.test:7400"),
        ]
    }

    fn requester(restriction: Option<&Restriction>) -> Requester<'_> {
        Requester { node: NodeId(3), host: [192, 0, 2, 2].into(), restriction }
    }

    #[test]
    fn no_spelling_of_another_members_name_is_free() {
        let is_free = |name: &str| requester(None).is_free(&normal(name), &members());
        for taken in
            ["server.example", "SERVER.example.", "*.example", "::ffff:192.0.2.1", "2001:DB8:0::2"]
        {
            assert!(!is_free(taken), "{taken}");
        }
        assert!(
            ["localhost", "::1", "worker.test", "api.example", "*.test"].into_iter().all(is_free)
        );
    }

    #[test]
    fn restricted_worker_gets_only_the_names_of_its_restriction() {
        let mut restriction = Restriction::default();
        restriction.hosts.extend(["*.fleet.test", "server.example"].map(str::to_owned));
        let is_free = |name| requester(Some(&restriction)).is_free(name, &members());
        assert_eq!(["localhost", "a.fleet.test"].map(is_free), [true; 2]);
        assert_eq!(["worker.test", "api.example", "server.example"].map(is_free), [false; 3]);
    }

    #[tokio::test]
    async fn worker_gets_the_address_that_it_shares_with_another_member() {
        let names = ["192.0.2.1", "192.0.2.2"].map(str::to_owned);
        let chosen = requester(None).choose(names.to_vec(), &members()).await;
        assert_eq!(chosen, (vec![names[1].clone()], vec![names[0].clone()]));
    }
}
