//! The addresses that the rule `public` admits: those of the Internet, without the cluster's own.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use std::{fmt, io};

use futures::{StreamExt as _, stream};
use hyper::Uri;
use ipnet::{Ipv4Net, Ipv6Net};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::dial::{MEMBER_LOOKUPS, resolve};

/// The time for which the addresses of a member's name are reused.
const MEMBER_TTL: Duration = Duration::from_secs(5);
/// The time for looking up one member's name. Its last known addresses apply after that.
const MEMBER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The members' names that are looked up at once. Further ones wait, outside their timeout.
const MEMBER_LOOKUPS_MAX: usize = 16;

const fn v4(address: [u8; 4], prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::from_octets(address), prefix)
}

const fn v6([first, second]: [u16; 2], prefix: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(first, second, 0, 0, 0, 0, 0, 0), prefix)
}

/// From IANA's registry of special-purpose addresses. The standard library's `is_global` is
/// unstable, and admits multicast and the addresses that embed a private one.
const SPECIAL_V4: [Ipv4Net; 16] = [
    v4([0, 0, 0, 0], 8),        // This network, RFC 791
    v4([10, 0, 0, 0], 8),       // Private, RFC 1918
    v4([100, 64, 0, 0], 10),    // Carrier-grade NAT, RFC 6598
    v4([127, 0, 0, 0], 8),      // Loopback, RFC 1122
    v4([168, 63, 129, 16], 32), // Not IANA's: Azure's services for the local machine
    v4([169, 254, 0, 0], 16),   // Link-local, RFC 3927
    v4([172, 16, 0, 0], 12),    // Private, RFC 1918
    v4([192, 0, 0, 0], 24),     // Protocol assignments, RFC 6890
    v4([192, 0, 2, 0], 24),     // Documentation, RFC 5737
    v4([192, 88, 99, 0], 24),   // 6to4 relays, RFC 7526
    v4([192, 168, 0, 0], 16),   // Private, RFC 1918
    v4([198, 18, 0, 0], 15),    // Benchmarking, RFC 2544
    v4([198, 51, 100, 0], 24),  // Documentation, RFC 5737
    v4([203, 0, 113, 0], 24),   // Documentation, RFC 5737
    v4([224, 0, 0, 0], 4),      // Multicast, RFC 5771
    v4([240, 0, 0, 0], 4),      // Reserved and broadcast, RFC 1112
];

/// Global unicast, RFC 4291. No other IPv6 address is public.
const GLOBAL_V6: Ipv6Net = v6([0x2000, 0], 3);

const SPECIAL_V6: [Ipv6Net; 4] = [
    v6([0x2001, 0], 23),     // Protocol assignments, with Teredo, RFC 2928
    v6([0x2001, 0xdb8], 32), // Documentation, RFC 3849
    v6([0x2002, 0], 16),     // 6to4, RFC 3056
    v6([0x3fff, 0], 20),     // Documentation, RFC 9637
];

/// The prefix under which a network without IPv4 reaches IPv4 hosts, RFC 6052.
const NAT64: Ipv6Net = v6([0x64, 0xff9b], 96);

/// The address at which a connection ends, which is the embedded one for IPv4-mapped and NAT64.
fn destination(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) if NAT64.contains(&address) => {
            let [.., a, b, c, d] = address.octets();
            IpAddr::from([a, b, c, d])
        }
        IpAddr::V4(_) | IpAddr::V6(_) => address.to_canonical(),
    }
}

/// Whether an address belongs to a host on the Internet.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match destination(address) {
        IpAddr::V4(address) => !SPECIAL_V4.iter().any(|net| net.contains(&address)),
        IpAddr::V6(address) => {
            GLOBAL_V6.contains(&address) && !SPECIAL_V6.iter().any(|net| net.contains(&address))
        }
    }
}

/// Returns the addresses of the cluster's nodes, each as `HOST:PORT` or as a URL.
pub type MemberAddresses = Box<dyn Fn() -> io::Result<Vec<String>> + Send + Sync>;

/// The refusal of a host. It omits the host's addresses, which would map the private network.
#[derive(Debug, thiserror::Error)]
#[error("the host has no public address outside the cluster")]
pub(crate) struct NotPublic;

/// Selects the addresses that a request under the rule `public` may connect to.
pub(crate) struct PublicFilter {
    members: MemberAddresses,
    /// The last answer for each member's host. One connection refreshes it while the others wait.
    resolved: Mutex<BTreeMap<String, Resolved>>,
}

#[derive(Default)]
struct Resolved {
    addresses: Vec<IpAddr>,
    at: Option<Instant>,
}

impl fmt::Debug for PublicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublicFilter").finish_non_exhaustive()
    }
}

impl PublicFilter {
    pub(crate) fn new(members: MemberAddresses) -> Self {
        Self { members, resolved: Mutex::default() }
    }

    /// Keeps the admitted ones of a host's addresses. Fails with [`NotPublic`] if there are none.
    pub(crate) async fn admit(
        &self,
        host: &str,
        mut addresses: Vec<SocketAddr>,
    ) -> io::Result<Vec<SocketAddr>> {
        let members = (self.members)()?;
        let members: Vec<String> = members.iter().filter_map(|it| host_of(it)).collect();

        // The name counts too, since a member's new address may not have been looked up yet.
        let bare = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
        let is_member = members.iter().any(|member| bare(member) == bare(host));
        addresses.retain(|address| !is_member && is_public(address.ip()));

        if !addresses.is_empty() {
            let mut inside = self.addresses_of(members).await?;
            inside.extend(if_addrs::get_if_addrs()?.iter().map(if_addrs::Interface::ip));

            let inside: Vec<IpAddr> = inside.into_iter().map(destination).collect();
            addresses.retain(|address| !inside.contains(&destination(address.ip())));
        }

        if addresses.is_empty() {
            return Err(io::Error::other(NotPublic));
        }
        Ok(addresses)
    }

    async fn addresses_of(&self, members: Vec<String>) -> io::Result<Vec<IpAddr>> {
        let mut resolved = self.resolved.lock().await;
        resolved.retain(|host, _answer| members.contains(host));
        for host in members {
            resolved.entry(host).or_default();
        }

        let mut lookups = Vec::new();
        for (host, answer) in resolved.iter_mut() {
            if answer.at.is_none_or(|at| at.elapsed() >= MEMBER_TTL) {
                lookups.push(answer.refresh(host));
            }
        }
        stream::iter(lookups).buffer_unordered(MEMBER_LOOKUPS_MAX).collect::<()>().await;

        if let Some((host, _answer)) = resolved.iter().find(|(_host, answer)| answer.at.is_none()) {
            let reason = format!("cannot resolve {host} in time, which is a node of the cluster");
            return Err(io::Error::other(reason));
        }
        Ok(resolved.values().flat_map(|answer| answer.addresses.clone()).collect())
    }
}

impl Resolved {
    async fn refresh(&mut self, host: &str) {
        match timeout(MEMBER_LOOKUP_TIMEOUT, resolve(&MEMBER_LOOKUPS, host, 0)).await {
            Ok(Ok(found)) => self.addresses = found.iter().map(SocketAddr::ip).collect(),
            // Without any answer so far, every address could be the member's.
            Err(_elapsed) if self.at.is_none() => return,
            // The name of a stopped node often has no record, which must not stop all requests.
            Ok(Err(_)) | Err(_) => {}
        }
        self.at = Some(Instant::now());
    }
}

fn host_of(address: &str) -> Option<String> {
    Some(address.parse::<Uri>().ok()?.host()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> impl Iterator<Item = IpAddr> {
        text.split_whitespace().map(|address| address.parse().expect(address))
    }

    #[test]
    fn special_ranges_are_not_public() {
        let special = "
            0.0.0.0 0.255.255.255 10.0.0.0 10.255.255.255 100.64.0.0 100.127.255.255 127.0.0.1
            127.255.255.255 168.63.129.16 169.254.0.0 169.254.255.255 172.16.0.0 172.31.255.255
            192.0.0.8 192.0.2.1 192.88.99.1 192.168.0.0 192.168.255.255 198.18.0.0 198.19.255.255
            198.51.100.1 203.0.113.1 224.0.0.1 239.255.255.255 240.0.0.0 255.255.255.255
            :: ::1 100::1 2001::1 2001:1ff::1 2001:db8::1 3fff::1 5f00::1 fc00::1 fd00::1 fe80::1
            fec0::1 ff02::1 ff0e::1";
        for address in addresses(special) {
            assert!(!is_public(address), "{address}");
        }
    }

    #[test]
    fn neighbours_of_special_ranges_are_public() {
        let public = "
            1.0.0.0 9.255.255.255 11.0.0.0 100.63.255.255 100.128.0.0 126.255.255.255 128.0.0.0
            169.253.255.255 169.255.0.0 172.15.255.255 172.32.0.0 192.0.1.0 192.167.255.255
            192.169.0.0 198.17.255.255 198.20.0.0 223.255.255.255 2001:200::1 2001:db9::1 2003::1";
        for address in addresses(public) {
            assert!(is_public(address), "{address}");
        }
    }

    #[test]
    fn embedded_address_decides() {
        let private = "::ffff:127.0.0.1 ::ffff:10.0.0.1 64:ff9b::10.0.0.1 64:ff9b::127.0.0.1";
        let never = "::11.0.0.1 ::ffff:0:11.0.0.1 64:ff9b:1::11.0.0.1 2002:a00:1:: 2002:b00:1::";
        for address in addresses(private).chain(addresses(never)) {
            assert!(!is_public(address), "{address}");
        }
        assert!(addresses("::ffff:11.0.0.1 64:ff9b::11.0.0.1").all(is_public));
    }

    /// The members are addresses, so nothing is looked up, and a filter connects to nothing.
    async fn admitted(host: &str, found: &str) -> io::Result<Vec<IpAddr>> {
        let members = ["11.0.0.1:7401", "https://11.0.0.2:7400", "[2003::1]:7401"];
        let filter = PublicFilter::new(Box::new(move || Ok(members.map(str::to_owned).into())));

        let found = addresses(found).map(|address| SocketAddr::new(address, 80)).collect();
        Ok(filter.admit(host, found).await?.iter().map(SocketAddr::ip).collect())
    }

    #[tokio::test]
    async fn only_public_addresses_outside_the_cluster_remain() {
        let inside = "10.0.0.1 11.0.0.1 11.0.0.2 2003::1 ::ffff:11.0.0.1 64:ff9b::11.0.0.2";
        let mixed = admitted("a.test", &format!("{inside} 11.0.0.3")).await;
        assert_eq!(mixed.unwrap(), [IpAddr::from([11, 0, 0, 3])]);

        let error = admitted("a.test", inside).await.unwrap_err();
        assert_eq!(error.to_string(), NotPublic.to_string());
    }

    #[tokio::test]
    async fn nothing_is_admitted_while_the_members_are_unknown() {
        let filter = PublicFilter::new(Box::new(|| Err(io::Error::other("starting"))));
        assert!(filter.admit("a.test", vec![([11, 0, 0, 3], 80).into()]).await.is_err());
    }
}
