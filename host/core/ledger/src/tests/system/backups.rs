//! Tokens for backups, and the time of the last backup.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::access::{AccessChange, NewToken, Role, hash_backup_secret, hash_secret};
use quorate_types::rng::Rng;

use crate::tests::fixture::World;
use crate::{ClusterCommand, Outcome, SystemCommand};

fn access(change: AccessChange) -> SystemCommand {
    SystemCommand::Cluster(ClusterCommand::ChangeAccess(change))
}

pub(in crate::tests) fn create(name: &str, backup_only: bool) -> SystemCommand {
    let hash = if backup_only { hash_backup_secret } else { hash_secret };
    let change =
        if backup_only { AccessChange::CreateBackupToken } else { AccessChange::CreateToken };
    access(change(NewToken {
        name: name.to_owned(),
        role: Role::Viewer,
        namespaces: BTreeSet::new(),
        ttl_ms: Some(2000),
        hash: hash(name.as_bytes()),
    }))
}

pub(in crate::tests) fn record(taken: Time) -> SystemCommand {
    SystemCommand::Cluster(ClusterCommand::RecordBackup(taken))
}

#[test]
fn random_histories_keep_the_backup_tokens_and_the_newest_backup() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut world = World::with_node();
        let mut backup_tokens = BTreeSet::new();
        let mut newest = None;

        for _step in 0..60 {
            let name = format!("token-{}", rng.below(3));
            match rng.below(6) {
                kind @ (0 | 1) => {
                    let backup_only = kind == 0;
                    if let Outcome::Token(_) = world.outcome(create(&name, backup_only)) {
                        backup_tokens.remove(&name);
                        backup_tokens.extend(backup_only.then_some(name));
                    }
                }
                2 => {
                    backup_tokens.remove(&name);
                    world.apply(access(AccessChange::RevokeToken(name)));
                }
                3 => {
                    let taken = Time(rng.below(2 * world.now.0 + 1));
                    world.apply(record(taken));
                    newest = newest.max(Some(taken.min(world.now)));
                }
                4 => _ = world.wait(Duration::from_secs(1)),
                _ => world.restart(),
            }

            assert_eq!(world.ledger.last_backup(), newest, "seed {seed}");
            assert_eq!(world.ledger.access_list().backup_tokens, backup_tokens, "seed {seed}");
            for name in &backup_tokens {
                assert_eq!(world.ledger.token(&hash_secret(name.as_bytes())), None);
            }
        }
    }
}
