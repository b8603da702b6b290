//! Applies the name constraints of CAs to a host name in a certificate's CN, as OpenSSL does.
//!
//! webpki applies them only to alternative names. That is not enough for a program that checks the
//! name by itself, because it trusts the CN of any certificate whose chain is valid.

use x509_parser::prelude::{GeneralName, GeneralSubtree, NameConstraints, X509Certificate};

/// Whether a CA may issue a certificate with the CNs of `leaf`.
pub(super) fn permit_common_names(
    constraints: &NameConstraints<'_>,
    leaf: &X509Certificate<'_>,
) -> bool {
    let permitted = domains(constraints.permitted_subtrees.as_deref());
    let excluded = domains(constraints.excluded_subtrees.as_deref());

    let permits = |host: &str| {
        let is_permitted = permitted.is_empty() || permitted.iter().any(|it| is_within(host, it));
        is_permitted && !excluded.iter().any(|it| may_be_within(host, it))
    };
    leaf.subject().iter_common_name().all(|name| match name.as_str() {
        Ok(name) => host_in(name).is_none_or(|host| permits(&host)),
        // The program might decode it to any name.
        Err(_unusual_encoding) => permitted.is_empty() && excluded.is_empty(),
    })
}

fn domains(subtrees: Option<&[GeneralSubtree<'_>]>) -> Vec<String> {
    let domain = |subtree: &GeneralSubtree<'_>| {
        let GeneralName::DNSName(name) = subtree.base else { return None };
        Some(name.to_ascii_lowercase())
    };
    subtrees.unwrap_or_default().iter().filter_map(domain).collect()
}

/// Returns `None` for a CN such as `postgres` or `Shop database`, which is only a description.
fn host_in(common_name: &str) -> Option<String> {
    let name = common_name.trim_end_matches('.');
    let is_host = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte));
    (is_host && name.contains('.')).then(|| name.to_ascii_lowercase())
}

/// A domain that starts with a dot has only the hosts below it, and an empty one has all.
fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|start| {
        start.is_empty() || start.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    })
}

/// Like [`is_within`], for any of the hosts that a wildcard stands for.
fn may_be_within(host: &str, domain: &str) -> bool {
    match host.split_once('.').zip(domain.split_once('.')) {
        Some(((label, parent), (_label, domains_parent))) if label.contains('*') => {
            parent == domains_parent || is_within(host, domain)
        }
        Some(_) | None => is_within(host, domain),
    }
}
