//! The choice of old versions, in virtual time. No record refers to any blob here.

use quorate_sim_runtime::SimRuntime;
use quorate_types::{Index, ShardLayout, Time};

use super::*;

type Table = OldVersions<<SimRuntime as AsyncRuntime>::Instant>;

const MIB: u64 = 1 << 20;

fn used(table: &mut Table, blob: Digest, kind: UseKind) {
    table.on_used(now::<SimRuntime>(), &BlobUse { blob, kind, entry: Index(1), time: Time::ZERO });
}

fn version(table: &mut Table, name: &str, size: Option<u64>) -> Digest {
    let blob = Digest::of(name.as_bytes());
    table.on_stored(now::<SimRuntime>(), blob, size);
    used(table, blob, UseKind::State);
    blob
}

async fn excess_after(table: &mut Table, time: Duration, free_bytes: u64) -> Vec<Digest> {
    table.follow(now::<SimRuntime>(), Views::new(ShardLayout::ONE));
    SimRuntime::sleep(time).await;
    table.take_excess(now::<SimRuntime>(), free_bytes)
}

#[test]
fn oldest_versions_go_beyond_the_budget_and_sooner_on_a_short_disk() {
    SimRuntime::with_seed(1).block_on(async {
        let mut table = Table::default();
        let mut blobs = Vec::new();
        for name in ["a", "b", "c"] {
            blobs.push(version(&mut table, name, Some(100 * MIB)));
            assert_eq!(excess_after(&mut table, Duration::from_secs(1), u64::MAX).await, []);
        }
        assert_eq!(excess_after(&mut table, AGE_MIN, u64::MAX).await, blobs[..1]);
        assert_eq!(excess_after(&mut table, AGE_MIN, u64::MAX).await, []);

        let latest = version(&mut table, "d", Some(MIB));
        assert_eq!(excess_after(&mut table, Duration::ZERO, 0).await, blobs[1..]);
        assert_eq!(excess_after(&mut table, SHORT_AGE_MIN, 0).await, [latest]);
    });
}

#[test]
fn blob_with_any_other_use_keeps_its_hour() {
    SimRuntime::with_seed(1).block_on(async {
        let mut table = Table::default();
        let input = version(&mut table, "also an input", Some(MIB));
        used(&mut table, input, UseKind::Input);
        version(&mut table, "also an input", None);
        version(&mut table, "stored before this process began", None);
        table.on_stored(now::<SimRuntime>(), Digest::of(b"only uploaded"), Some(MIB));

        // A slow server gets the file after the reference.
        let late = Digest::of(b"late");
        used(&mut table, late, UseKind::SessionPack);
        table.on_stored(now::<SimRuntime>(), late, Some(MIB));

        assert_eq!(excess_after(&mut table, 2 * PAIRING_TIME, 0).await, [late]);
        assert_eq!(excess_after(&mut table, Duration::ZERO, 0).await, []);
        assert!(table.blobs.is_empty() && table.arrivals.is_empty() && table.seen.is_none());
    });
}
