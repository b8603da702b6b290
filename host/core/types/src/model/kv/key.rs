//! Validation of keys and prefixes, and their mapping to Raft groups.
//!
//! The ledger stores these errors in its deduplication table, so their text is part of the state
//! digest and must not change.

use crate::error::{RequestError, check_size};
use crate::id::GroupId;
use crate::kv::LeaseId;
use crate::limits::{KEY_BYTES_MAX, NAMESPACE_BYTES_MAX};
use crate::sharding::ShardLayout;

/// The prefix of the partition key of an agent's keys. The plugin's name follows it.
pub const AGENT_KEY_PREFIX: &str = "agent.";

/// The partition key (first segment) of a key or prefix.
pub fn partition_key(key: &str) -> &str {
    key.split_once('/').map_or(key, |(first, _rest)| first)
}

/// The group that stores this partition of the namespace.
pub fn group_of(layout: ShardLayout, namespace: &str, segment: &str) -> GroupId {
    layout.group_of_key(&[namespace.as_bytes(), segment.as_bytes()])
}

/// The group that owns a lease. An id with an unknown shard maps to the first shard, where the
/// lookup fails with `NotFound`.
pub fn group_of_lease(layout: ShardLayout, lease: LeaseId) -> GroupId {
    let owner = GroupId(u32::from(lease.shard()));
    let mut shards = layout.shards();
    let first = shards.clone().next().unwrap_or(GroupId::SYSTEM);
    shards.find(|shard| *shard == owner).unwrap_or(first)
}

/// Validates a namespace. Fails with `Invalid` or `TooLarge`.
pub fn check_namespace(namespace: &str) -> Result<(), RequestError> {
    if namespace.is_empty() {
        return Err(RequestError::Invalid("the namespace is empty".to_owned()));
    }
    check_size("the namespace", namespace.len(), NAMESPACE_BYTES_MAX)
}

/// Validates a key or a lock's name. Fails with `Invalid` or `TooLarge`.
pub fn check_key(key: &str) -> Result<(), RequestError> {
    if key.is_empty() {
        return Err(RequestError::Invalid("the key is empty".to_owned()));
    }
    check_size("the key", key.len(), KEY_BYTES_MAX)?;
    if key.split('/').any(str::is_empty) {
        return Err(RequestError::Invalid(format!(
            "key `{}` has an empty segment; write it without a `/` at its ends and without `//`",
            truncated(key)
        )));
    }
    Ok(())
}

/// Validates a range prefix. Fails with `Across` unless the prefix includes a whole partition key
/// (`app/` or longer), and otherwise with `Invalid` or `TooLarge`.
pub fn check_prefix(prefix: &str) -> Result<(), RequestError> {
    check_size("the prefix", prefix.len(), KEY_BYTES_MAX)?;
    match prefix.split_once('/') {
        None => Err(RequestError::Across(format!(
            "the prefix `{prefix}` covers more than one first segment; write `{}/` or longer",
            if prefix.is_empty() { "SEGMENT" } else { prefix }
        ))),
        Some((first, rest)) if first.is_empty() || rest.contains("//") || rest.starts_with('/') => {
            let prefix = truncated(prefix);
            Err(RequestError::Invalid(format!("the prefix `{prefix}` has an empty segment")))
        }
        Some(_valid) => Ok(()),
    }
}

fn truncated(text: &str) -> String {
    crate::text::clipped(text.to_owned(), 128)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_no_empty_segments() {
        for valid in ["a", "app/config", "app/ä b/.."] {
            assert_eq!(check_key(valid), Ok(()), "{valid}");
        }
        for invalid in ["", "/a", "a/", "a//b", "/"] {
            assert!(matches!(check_key(invalid), Err(RequestError::Invalid(_))), "{invalid}");
        }
        let long = "k".repeat(KEY_BYTES_MAX + 1);
        assert!(matches!(check_key(&long), Err(RequestError::TooLarge { .. })));
        assert_eq!(check_key(&long[1..]), Ok(()));
    }

    #[test]
    fn prefix_stays_within_one_partition() {
        for valid in ["app/", "app/con", "app/a/"] {
            assert_eq!(check_prefix(valid), Ok(()), "{valid}");
        }
        for across in ["", "app"] {
            assert!(matches!(check_prefix(across), Err(RequestError::Across(_))), "{across}");
        }
        for invalid in ["/", "/a", "a//"] {
            assert!(matches!(check_prefix(invalid), Err(RequestError::Invalid(_))), "{invalid}");
        }
        assert_eq!((partition_key("app/a/b"), partition_key("app")), ("app", "app"));
    }

    #[test]
    fn namespace_is_non_empty_and_bounded() {
        let long = "n".repeat(NAMESPACE_BYTES_MAX + 1);
        assert!(matches!(check_namespace(""), Err(RequestError::Invalid(_))));
        assert!(matches!(
            check_namespace(&long),
            Err(RequestError::TooLarge { got: 129, limit: 128, .. })
        ));
        assert_eq!(check_namespace(&long[1..]), Ok(()));
    }

    #[test]
    fn error_quotes_a_truncated_key() {
        let message = check_key("app//a").map_err(|error| error.to_string());
        assert!(message.is_err_and(|message| message.contains("`app//a`")));
        let long = format!("{}//", "k".repeat(500));
        let message = check_key(&long).map_err(|error| error.to_string());
        assert!(message.is_err_and(|message| message.contains("kkk") && message.len() < 300));
    }

    #[test]
    fn lease_of_unknown_shard_maps_to_the_first_shard() {
        let three = ShardLayout::new(3).expect("valid shard count");
        let of = |layout, shard| group_of_lease(layout, LeaseId::new(shard, 1)).0;
        assert_eq!([1, 2, 3, 4, 0].map(|shard| of(three, shard)), [1, 2, 3, 1, 1]);
        assert_eq!([0, 1].map(|shard| of(ShardLayout::ONE, shard)), [0, 0]);
        let spread: std::collections::BTreeSet<_> =
            ["a", "b", "c", "d", "e", "f"].map(|first| group_of(three, "n", first)).into();
        assert_eq!(spread.len(), 3, "partition keys spread over the shards");
        assert_eq!(group_of(three, "n", "a"), three.group_of_key(&[b"n", b"a"]));
    }
}
