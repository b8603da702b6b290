//! The hosts and ports to which an agent may open TCP connections.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use quorate_types::address::Address;

/// `HOST:PORT`, or `*.DOMAIN:PORT` for every subdomain. A name is trusted whatever it resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpRule {
    address: Address,
    is_wildcard: bool,
}

/// A text that is no [`TcpRule`]. The message leaves it out, because a URL may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("expected HOST:PORT, such as db.internal:5432, *.example.org:6379 or [fd00::1]:5432")]
pub struct InvalidTcpRule;

impl FromStr for TcpRule {
    type Err = InvalidTcpRule;

    fn from_str(text: &str) -> Result<Self, InvalidTcpRule> {
        let domain = text.trim().strip_prefix("*.");
        let address: Address = domain.unwrap_or(text).parse().map_err(|_cause| InvalidTcpRule)?;

        let is_wildcard = domain.is_some();
        if address.port() == 0 || (is_wildcard && address.socket_addr().is_some()) {
            return Err(InvalidTcpRule);
        }
        Ok(Self { address: canonical(address), is_wildcard })
    }
}

impl fmt::Display for TcpRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_wildcard { "*." } else { "" }, self.address)
    }
}

/// Spells an IPv4-mapped address as IPv4.
fn canonical(address: Address) -> Address {
    match address.socket_addr() {
        Some(SocketAddr::V6(mapped)) if let Some(ip) = mapped.ip().to_ipv4_mapped() => {
            SocketAddr::from((ip, mapped.port())).into()
        }
        Some(_) | None => address,
    }
}

impl TcpRule {
    pub(crate) const fn port(&self) -> u16 {
        self.address.port()
    }

    pub(crate) fn allows(&self, target: &Address) -> bool {
        if !self.is_wildcard {
            return self.address == canonical(target.clone());
        }

        target.port() == self.port()
            && target.socket_addr().is_none()
            && target.host().ends_with(&format!(".{}", self.address.host()))
    }

    /// Whether this rule allows every connection that `other` allows.
    pub fn covers(&self, other: &Self) -> bool {
        self == other || (self.allows(&other.address) && (self.is_wildcard || !other.is_wildcard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> TcpRule {
        text.parse().expect(text)
    }

    #[test]
    fn rule_needs_a_host_and_a_port() {
        let invalid = [
            "",
            "db",
            "public",
            "db:0",
            "db:65536",
            "db:*",
            ":5432",
            "*:5432",
            "*.10.0.0.1:1",
            "a.*.test:1",
            "a:1,b:2",
            "10.0.0.0/8:1",
            "::1",
            "postgres://db:5432",
            "ann@db:5432",
        ];
        for text in invalid {
            assert!(text.parse::<TcpRule>().is_err(), "{text}");
        }

        assert_eq!(rule(" *.DB.test:5432").to_string(), "*.db.test:5432");
        assert_eq!(rule("[::ffff:10.0.0.1]:1"), rule("10.0.0.1:1"));
    }

    #[test]
    fn rule_covers_only_its_own_hosts_and_port() {
        for (wide, narrow, is_covered) in [
            ("db.test:1", "DB.test:1", true),
            ("db.test:1", "db.test:2", false),
            ("db.test:1", "a.db.test:1", false),
            ("db.test:1", "*.db.test:1", false),
            ("*.db.test:1", "a.b.db.test:1", true),
            ("*.db.test:1", "*.db.test:1", true),
            ("*.db.test:1", "*.a.db.test:1", true),
            ("*.db.test:1", "db.test:1", false),
            ("*.db.test:1", "adb.test:1", false),
            ("*.db.test:1", "a.db.test:2", false),
            ("*.db.test:1", "*.test:1", false),
            ("[::1]:1", "[0:0::1]:1", true),
            ("localhost:1", "127.0.0.1:1", false),
        ] {
            assert_eq!(rule(wide).covers(&rule(narrow)), is_covered, "{wide} {narrow}");
        }
    }
}
