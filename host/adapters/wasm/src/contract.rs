//! Version compatibility of the WIT packages in `wit/`.
//!
//! A published record, variant or function never changes. Additions get a new name and a higher
//! patch version, so any 0.1.x component works with any 0.1.y host. Version 0.2.0 may change
//! anything, so a host has bindings and an adapter for each ABI version that it supports
//! (`policy::abi`).

#[cfg(test)]
mod frozen;

/// The module from which a WASI preview 1 command imports, and the function that it exports.
pub(crate) const PREVIEW_1: &str = "wasi_snapshot_preview1";
pub(crate) const START: &str = "_start";

/// Whether an import belongs to one of the packages of WASI 0.2.
pub(crate) fn is_wasi(import: &str) -> bool {
    const PACKAGES: [&str; 7] = ["cli", "clocks", "filesystem", "http", "io", "random", "sockets"];
    let name = InterfaceName::of(import);
    let package = name.interface.strip_prefix("wasi:").and_then(|rest| rest.split('/').next());
    package.is_some_and(|it| PACKAGES.contains(&it)) && name.generation() == Some([0, 2, 0])
}

/// A versioned interface or world name, such as `quorate:host/log@0.1.0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InterfaceName<'a> {
    pub(crate) interface: &'a str,
    version: Option<[u64; 3]>,
}

impl<'a> InterfaceName<'a> {
    pub(crate) fn of(name: &'a str) -> Self {
        let Some((interface, version)) = name.split_once('@') else {
            return Self { interface: name, version: None };
        };
        let numbers: Option<Vec<u64>> =
            version.split('.').map(|number| number.parse().ok()).collect();
        Self { interface, version: numbers.and_then(|numbers| numbers.try_into().ok()) }
    }

    /// Returns the part that compatible versions share: the first non-zero number (semver.org, 4).
    const fn generation(self) -> Option<[u64; 3]> {
        match self.version {
            Some([0, 0, last]) => Some([0, 0, last]),
            Some([0, middle, _]) => Some([0, middle, 0]),
            Some([first, ..]) => Some([first, 0, 0]),
            None => None,
        }
    }
}

pub(crate) fn same_contract(one: &str, other: &str) -> bool {
    let (one, other) = (InterfaceName::of(one), InterfaceName::of(other));
    one.interface == other.interface
        && one.generation().is_some()
        && one.generation() == other.generation()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compatibility_follows_semver() {
        for (one, other, fits) in [
            ("a:b/c@0.1.0", "a:b/c@0.1.9", true),
            ("a:b/c@0.1.0", "a:b/c@0.2.0", false),
            ("a:b/c@0.0.1", "a:b/c@0.0.2", false),
            ("a:b/c@1.2.0", "a:b/c@1.9.0", true),
            ("a:b/c@0.1.0", "a:b/d@0.1.0", false),
            ("a:b/c", "a:b/c", false),
            ("a:b/c@0.1.0-dev", "a:b/c@0.1.0", false),
        ] {
            assert_eq!(same_contract(one, other), fits, "{one} {other}");
        }
    }
}
