//! Checks of one node's clock, disk and credentials. The alert rules use the same thresholds.

use std::time::Duration;

use quorate_types::doctor::{CLOCK_SKEW_MS_MAX, DAMAGED_RANGES_MAX, DiskSpace, Finding, NodeFacts};
use quorate_types::rotation::SecretFile;

use super::{duration_text, list};

const MIB: u64 = 1 << 20;
/// A disk is nearly full with less than a tenth free, within these bounds. The lower one is four
/// segments of the log.
const FREE_BYTES_MIN: (u64, u64) = (64 * MIB, 5 * 1024 * MIB);
/// A certificate from the cluster's CA is renewed when it has 60 days left.
const CERTIFICATE_MARGIN: Duration = Duration::from_secs(14 * 86_400);

pub(super) fn check(facts: &NodeFacts) -> impl Iterator<Item = Finding> {
    let findings =
        [clock(facts), disk_space(facts), disk_speed(facts), certificate(facts), packs(facts)];
    let findings = findings
        .into_iter()
        .chain([decisions(facts), secret(facts)])
        .flatten()
        .chain(issuers(facts));
    findings.map(|finding| finding.at(facts.node))
}

fn clock(&NodeFacts { node, clock_skew_ms, .. }: &NodeFacts) -> Option<Finding> {
    let skew = clock_skew_ms.filter(|skew| skew.unsigned_abs() > CLOCK_SKEW_MS_MAX)?;
    let direction = if skew > 0 { "ahead" } else { "behind" };
    Some(Finding::new(
        "clock-skew",
        format!("the clock of {node} is {} {direction}", duration_text(skew.unsigned_abs())),
        "the machine's clock differs from the time on which a majority of the voters agree",
        format!("synchronize the clock of {node}, such as with `timedatectl set-ntp true`"),
    ))
}

fn disk_space(&NodeFacts { node, disk_full, ref resources, .. }: &NodeFacts) -> Option<Finding> {
    let (least, most) = FREE_BYTES_MIN;
    let is_low = resources.disk.is_some_and(|it| it.free < (it.size / 10).clamp(least, most));
    let (check, summary) = match (disk_full, is_low) {
        (true, _) => ("disk-full", format!("the disk of {node} is full, so it refuses writes")),
        (false, true) => ("disk-low", format!("the disk of {node} is nearly full")),
        (false, false) => return None,
    };
    let cause = match resources.disk {
        Some(DiskSpace { free, size }) => {
            format!(
                "the data directory's file system has {} of {} MiB free",
                free / MIB,
                size / MIB
            )
        }
        None => "the log cannot allocate its next segment".to_owned(),
    };
    let repair = format!(
        "on {node}, enlarge the volume, or find other files to delete with `du -xh MOUNT | sort -h`; \
         delete nothing in the data directory"
    );
    Some(Finding::new(check, summary, cause, repair))
}

fn disk_speed(&NodeFacts { node, disk_slow, .. }: &NodeFacts) -> Option<Finding> {
    disk_slow.then(|| {
        Finding::new(
            "disk-slow",
            format!("the disk of {node} is slow"),
            "the log's fsyncs take too long, because the device is overloaded or failing",
            format!("check the device with `iostat -x 1`, or give {node} a dedicated disk"),
        )
    })
}

fn issuers(facts: &NodeFacts) -> impl Iterator<Item = Finding> {
    facts.resources.issuer_faults.iter().map(|fault| {
        Finding::new(
            "issuer-unavailable",
            format!("{} cannot get the keys of the OpenID issuer {}", facts.node, fault.issuer),
            &fault.cause,
            "check the issuer and the node's [oidc] table; if the issuer refuses anonymous \
             requests, set `token_file` or `jwks_file` there",
        )
    })
}

fn certificate(&NodeFacts { node, time, ref resources, .. }: &NodeFacts) -> Option<Finding> {
    let expiry = resources.certificate_expiry.filter(|at| *at < time + CERTIFICATE_MARGIN)?;
    let span = duration_text(expiry.as_millis().abs_diff(time.as_millis()));
    let when =
        if expiry > time { format!("expires in {span}") } else { format!("expired {span} ago") };
    Some(Finding::new(
        "certificate-expiry",
        format!("the API certificate of {node} {when}"),
        "the file `api.tls_cert` was not renewed, or a worker node has reached no server to renew \
         its certificate",
        format!(
            "replace the files `api.tls_cert` and `api.tls_key` on {node}, which reloads them, and \
             verify them with `quorate node check -f FILE`"
        ),
    ))
}

fn secret(NodeFacts { node, secret, .. }: &NodeFacts) -> Option<Finding> {
    let report = secret.as_ref()?;
    if let Some(problem) = &report.problem {
        let summary = format!("{node} cannot follow the rotation of the cluster secret");
        let repair = "remove the cause, and check with `quorate cluster secret status`";
        return Some(Finding::new("secret-behind", summary, problem, repair));
    }
    (report.secret_file == Some(SecretFile::Outdated)).then(|| {
        Finding::new(
            "secret-file-outdated",
            format!("the secret file of {node} does not hold the cluster's secret"),
            "a rotation has replaced the secret, or the file was changed or is unreadable",
            "put the current secret in `cluster.secret_file`, because a new server cannot join \
             with another; `quorate cluster secret status` shows the result",
        )
        .notice_if(true)
    })
}

fn decisions(NodeFacts { node, resources, .. }: &NodeFacts) -> Option<Finding> {
    let damaged = &resources.damaged_decisions;
    if damaged.is_empty() {
        return None;
    }

    let ranges = damaged.iter().map(|range| match (range.start(), range.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first} to {last}"),
    });
    let heights = list(&ranges.collect::<Vec<_>>());
    let more = if damaged.len() >= DAMAGED_RANGES_MAX { ", and possibly more" } else { "" };

    Some(Finding::new(
        "decisions-unreadable",
        format!("{node} cannot read the council's decisions at these heights: {heights}{more}"),
        "their entries in `decisions` in its data directory are missing or corrupt, and it has \
         not yet stored a valid copy from another member",
        format!(
            "{node} fetches them by itself; if this finding stays, start the members that \
             `quorate bft status` shows without a node, and check the disk and the log of {node}"
        ),
    ))
}

fn packs(NodeFacts { node, unreadable_packs, .. }: &NodeFacts) -> Option<Finding> {
    let (first, count) = (unreadable_packs.first()?.short(), unreadable_packs.len());
    Some(Finding::new(
        "archive-unreadable",
        format!(
            "{node} cannot get a valid copy of {count} of the packs that hold completed tasks or sessions"
        ),
        format!("its copy of pack {first} is missing or corrupt, and it could not store a peer's"),
        "start the servers that are down, and free disk space; if no server has the pack, upload a \
         copy of its file with `quorate blob put FILE`",
    ))
}
