//! A network address as people write it: a host name or an IP address, and a port.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The limits of DNS (RFC 1035, section 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host and a port. A name is resolved each time that the address is used.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Address(Target);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Ip(SocketAddr),
    /// The name is in lower case.
    Name(String, u16),
}

/// The reason why a text is not an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid address {text:?}: {cause}; write HOST:PORT, such as node-1:7401 or [fd00::1]:7401"
)]
pub struct AddressError {
    text: String,
    cause: &'static str,
}

impl Address {
    /// Parses an address whose port may be omitted.
    pub fn parse_or_port(text: &str, port: u16) -> Result<Self, AddressError> {
        Self::parse(text, Some(port))
    }

    fn parse(text: &str, default_port: Option<u16>) -> Result<Self, AddressError> {
        let text = text.trim();
        let invalid = |cause| AddressError { text: text.to_owned(), cause };
        let default_port = || default_port.ok_or_else(|| invalid("the port is missing"));
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(address.into());
        }
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, default_port()?).into());
        }
        if text.contains('/') {
            return Err(invalid("an address has no scheme and no path"));
        }
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) => {
                let port =
                    port.parse().map_err(|_error| invalid("the port must be a number up to 65535"));
                (name, port?)
            }
            None => (text, default_port()?),
        };
        if !is_host_name(name) {
            return Err(invalid("the host is neither a name nor an IP address"));
        }
        Ok(Self(Target::Name(name.to_ascii_lowercase(), port)))
    }

    /// The name or the IP address, without brackets.
    pub fn host(&self) -> String {
        match &self.0 {
            Target::Ip(address) => address.ip().to_string(),
            Target::Name(name, _port) => name.clone(),
        }
    }

    /// The port.
    pub const fn port(&self) -> u16 {
        match &self.0 {
            Target::Ip(address) => address.port(),
            Target::Name(_name, port) => *port,
        }
    }

    /// The same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self(match &self.0 {
            Target::Ip(address) => Target::Ip(SocketAddr::new(address.ip(), port)),
            Target::Name(name, _port) => Target::Name(name.clone(), port),
        })
    }

    /// The socket address, unless the host is a name.
    pub const fn socket_addr(&self) -> Option<SocketAddr> {
        if let Target::Ip(address) = &self.0 { Some(*address) } else { None }
    }

    /// Whether the host is `0.0.0.0` or `[::]`, which a node can listen on but not be reached at.
    pub fn is_unspecified(&self) -> bool {
        self.socket_addr().is_some_and(|address| address.ip().is_unspecified())
    }
}

/// A numeric last label is refused, because resolvers read `10.0.1` as an IP address.
fn is_host_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    name.len() <= NAME_BYTES_MAX
        && name.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self(Target::Ip(address))
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::parse(text, None)
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Target::Ip(address) => address.fmt(f),
            Target::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_have_one_spelling() {
        for (text, canonical, host) in [
            (" Node-1.Example.org:7000\n", "node-1.example.org:7000", "node-1.example.org"),
            ("node_1.", "node_1.:9", "node_1."),
            ("10.0.0.1", "10.0.0.1:9", "10.0.0.1"),
            ("[FD00:0::1]:80", "[fd00::1]:80", "fd00::1"),
            ("::1", "[::1]:9", "::1"),
            ("[::1]", "[::1]:9", "::1"),
        ] {
            let address = Address::parse_or_port(text, 9).unwrap();
            assert_eq!((address.to_string().as_str(), address.host().as_str()), (canonical, host));
            assert_eq!(canonical.parse(), Ok(address));
        }
    }

    #[test]
    fn malformed_address_names_its_cause() {
        for (text, cause) in [
            ("node-1", "port is missing"),
            ("fd00::1", "port is missing"),
            ("node-1:70000", "up to 65535"),
            ("tcp://node-1:7000", "no scheme"),
            ("10.0.1:7000", "neither"),
            ("10.0.0.256:7000", "neither"),
            ("a..b:1", "neither"),
            ("a b:1", "neither"),
            (":7000", "neither"),
        ] {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
