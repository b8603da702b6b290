//! This machine's own name and address.

use std::net::{IpAddr, UdpSocket};

/// An address reserved for documentation (RFC 5737), which only the default route leads to.
const ELSEWHERE: &str = "192.0.2.1:9";

pub(crate) fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let address = quorate_types::address::Address::parse_or_port(&name, 1).ok()?;
    Some(address.host())
}

/// Returns the source address of the default route, or else any address that is not loopback.
pub(crate) fn address() -> Option<IpAddr> {
    let routed = || {
        let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
        // Connecting a UDP socket looks up a route and sends nothing.
        socket.connect(ELSEWHERE).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    routed().or_else(|| local_address(&std::fs::read_to_string("/proc/net/fib_trie").ok()?))
}

/// In Linux's routing table, the line after one of the machine's addresses is `/32 host LOCAL`.
fn local_address(table: &str) -> Option<IpAddr> {
    let pairs = table.lines().zip(table.lines().skip(1));
    let local = pairs.filter(|(_address, kind)| kind.trim() == "/32 host LOCAL");
    let mut addresses = local.filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok());
    addresses.find(|address: &IpAddr| !address.is_loopback())
}

#[cfg(test)]
mod tests {
    #[test]
    fn local_address_skips_networks_and_loopback() {
        let table = "|-- 10.0.0.0\n /24 link UNICAST\n|-- 127.0.0.1\n /32 host LOCAL\n\
                     |-- 10.0.0.7\n /32 host LOCAL\n";
        assert_eq!(super::local_address(table), Some([10, 0, 0, 7].into()));
    }
}
