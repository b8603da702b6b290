//! Wrong clocks, full and slow disks, and expiring certificates.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_types::{NodeId, Payload, TaskSpec, Time};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::Operator;
use crate::faults::clocks::FakeClock;
use crate::harness::{QUORATE, cluster_spec, create_cluster, create_cluster_of, https, until};
use crate::mounts::{FaultyBinary, Mount, need, signal};

const DAY: Duration = Duration::from_secs(86_400);

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn wrong_clock_is_named_and_a_skew_of_all_nodes_is_seen_by_the_cli() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some(clock) = need("libfaketime", FakeClock::new(dir.path(), QUORATE)) else { return };
    (1..=3).for_each(|node| clock.set(node, 0));
    let mut cluster =
        create_cluster_of(&clock.program, &cluster_spec(&dir.path().join("cluster"), 3));
    let operator = Operator::start(&mut cluster).await;

    clock.set(2, -3 * 3600);
    let [skew] = operator.finds(["clock-skew"]);
    assert_eq!(skew.summary, "the clock of n2 is 3 hours behind");
    operator.status_warns_of(&skew.summary);
    operator.is_alerted_of(&["QuorateClockSkew"]).await;
    clock.set(2, 0);
    operator.finds([]);

    (1..=3).for_each(|node| clock.set(node, 600));
    operator.status_warns_of("seconds ahead of this machine's");
    operator.finds(["clock-skew"]);
}

/// Writes a file that leaves about this many bytes free.
fn fill(mount: &Mount, name: &str, free: u64) {
    let space = rustix::fs::statvfs(&mount.point).expect("a file system");
    let mut ballast = std::io::repeat(7).take(space.f_bavail * space.f_frsize - free);
    let mut file = fs::File::create(mount.point.join(name)).expect("writable");
    std::io::copy(&mut ballast, &mut file).expect("enough space");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn disk_that_fills_up_is_reported_before_and_after_its_node_lags() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(200)) else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let data = mount.point.join("data");
    fs::DirBuilder::new().mode(0o700).create(&data).expect("a folder");
    symlink(data, dir.path().join("node-2/data")).expect("a link");
    let operator = Operator::start(&mut cluster).await;

    fill(&mount, "first", 40 << 20);
    operator.finds_at(Some(NodeId(2)), ["disk-low"]);
    operator.is_alerted_of(&["QuorateDiskNearlyFull"]).await;

    fill(&mount, "second", 1 << 20);
    let spec = TaskSpec {
        capabilities: vec!["later".to_owned()],
        input: Payload::Inline(vec![b'x'; 60_000].into()),
        not_before: Some(Time::ZERO + since_epoch() + DAY),
        ..TaskSpec::default()
    };
    // More than the segment that the log has allocated.
    let client = operator.client();
    for _batch in 0..36 {
        client.submit_many(vec![spec.clone(); 8]).await.expect("two disks have space");
    }
    let [_full, lagging] = operator.finds_at(Some(NodeId(2)), ["disk-full", "member-lagging"]);
    assert_eq!(lagging.cause, "its disk is full");
    operator.status_warns_of("the disk of n2 is full");
    let alerts =
        ["QuorateDiskFull", "QuorateDiskNearlyFull", "QuorateMemberLagging", "QuorateNodeNotReady"];
    operator.is_alerted_of(&alerts).await;

    for name in ["first", "second"] {
        fs::remove_file(mount.point.join(name)).expect("I/O");
    }
    operator.finds_at(Some(NodeId(2)), []);
    operator.is_alerted_of(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn slow_disk_is_reported() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some(binary) = need("strace", FaultyBinary::new(dir.path(), QUORATE)) else { return };
    binary.inject(1, "fdatasync:delay_enter=1500000");
    let mut cluster = create_cluster_of(&binary.program, &cluster_spec(dir.path(), 1));
    let operator = Operator::start(&mut cluster).await;
    let write = async || _ = operator.run("kv put key value");
    operator.is_alerted_after(&[], &["QuorateSlowFsync"], write).await;
    until("a slow disk", || {
        operator.run("kv put key value");
        operator.diagnosis()?.findings.iter().any(|it| it.check == "disk-slow").then_some(())
    });
    signal(cluster.pid(0).expect("running"), "KILL");
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_certificate_is_reported_by_another_node_until_it_is_replaced() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let mut operator = Operator::start(&mut cluster).await;
    let (folder, key) = (dir.path().join("node-3"), KeyPair::generate().expect("a key"));
    let issue = |days: u32| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
        params.not_after = date_time_ymd(1970, 1, 1) + since_epoch() + DAY * days;
        let pem = params.self_signed(&key).expect("signed").pem();
        fs::write(folder.join("cert.pem"), &pem).expect("writable");
        pem
    };
    operator.scraper = https(Some(issue(3).as_bytes()));
    operator.urls[2] = operator.urls[2].replace("http:", "https:");
    fs::write(folder.join("key.pem"), key.serialize_pem()).expect("writable");
    fs::set_permissions(folder.join("key.pem"), fs::Permissions::from_mode(0o600)).expect("I/O");
    let config = fs::read_to_string(folder.join("node.toml")).expect("a config");
    let config = config.replace("[api]\n", "[api]\ntls_cert = 'cert.pem'\ntls_key = 'key.pem'\n");
    fs::write(folder.join("node.toml"), config).expect("writable");
    cluster.kill_node(2).expect("killed");
    cluster.start_node(2).expect("started");

    let [expiry] = operator.finds(["certificate-expiry"]);
    assert_eq!(expiry.summary, "the API certificate of n3 expires in 3 days");
    operator.is_alerted_of(&["QuorateCertificateExpiring"]).await;
    issue(60);
    operator.finds([]);
    operator.is_alerted_of(&[]).await;
}
