//! `quorate doctor`, the warnings of `cluster status` and the shipped alerts, under real faults.

mod alerts;
mod blobs;
mod load;
mod machines;
mod replication;
mod work;

use std::collections::BTreeSet;
use std::process::Command;

use quorate_cli::local::LocalCluster;
use quorate_client::Client;
use quorate_types::NodeId;
use quorate_types::doctor::{Diagnosis, Finding};

use crate::harness::{QUORATE, client, http, quorate, start_all, until};

/// An operator's view of a cluster: the CLI at one node, and Prometheus at all of them.
struct Operator {
    urls: Vec<String>,
    token: String,
    /// The index of the node that the CLI uses.
    at: usize,
    scraper: reqwest::Client,
}

impl Operator {
    async fn start(cluster: &mut LocalCluster) -> Self {
        start_all(cluster).await;
        Self::of(cluster)
    }

    fn of(cluster: &LocalCluster) -> Self {
        Self { urls: cluster.urls(), token: cluster.token().to_owned(), at: 0, scraper: http() }
    }

    fn client(&self) -> Client {
        client([self.urls[self.at].clone()], &self.token)
    }

    fn try_run(&self, line: &str) -> (Option<i32>, String) {
        quorate(line, &self.urls[self.at..=self.at], &self.token)
    }

    fn run(&self, line: &str) -> String {
        let (code, output) = self.try_run(line);
        assert_eq!(code, Some(0), "{line}: {output}");
        output
    }

    /// Runs the command of a finding's repair that starts with `verb`, exactly as it is printed.
    fn repair(&self, finding: &Finding, verb: &str) {
        let mut commands = finding.repair.split('`').filter_map(|it| it.strip_prefix("quorate "));
        self.run(commands.find(|command| command.starts_with(verb)).expect(&finding.repair));
    }

    fn diagnosis(&self) -> Option<Diagnosis> {
        let mut command = Command::new(QUORATE);
        command.args(["doctor", "-o", "json"]).env("QUORATE_URL", &self.urls[self.at]);
        let output = command.env("QUORATE_TOKEN", &self.token).output().expect("spawned");
        // A stalled machine can miss the request's deadline.
        if output.status.code() == Some(6) {
            return None;
        }
        let diagnosis: Diagnosis = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let has_problem = diagnosis.findings.iter().any(Finding::is_problem);
        assert_eq!(output.status.code(), Some(if has_problem { 7 } else { 0 }), "{output:?}");
        Some(diagnosis)
    }

    /// Waits until the findings are of exactly these checks, and returns the first one of each.
    fn finds<const N: usize>(&self, checks: [&str; N]) -> [Finding; N] {
        self.finds_at(None, checks)
    }

    /// Like `finds`. With a `node`, also waits until all findings are about that node.
    fn finds_at<const N: usize>(&self, node: Option<NodeId>, checks: [&str; N]) -> [Finding; N] {
        let is_expected = |it: &Finding| node.is_some() && it.node == node;
        let mut last: Vec<Finding> = Vec::new();
        until(&format!("findings {checks:?}"), || {
            let mut findings = self.diagnosis()?.findings;
            findings.retain(|it| it.check != "disk-low" || is_expected(it) || !own_disk_is_low());
            // The workers of a local cluster are not restricted.
            findings.retain(|it| it.check != "worker-unrestricted");
            if findings != last {
                eprintln!("waiting for {checks:?}, found {findings:#?}");
                last.clone_from(&findings);
            }
            let found: BTreeSet<_> = findings.iter().map(|it| it.check.as_str()).collect();
            let first =
                |check: &str| findings.iter().find(|it| it.check == check).expect(check).clone();
            let is_at_node = node.is_none() || findings.iter().all(is_expected);
            (is_at_node && found == BTreeSet::from(checks)).then(|| checks.map(first))
        })
    }

    /// Waits until `cluster status` succeeds with a warning about this subject.
    fn status_warns_of(&self, subject: &str) {
        until(&format!("a warning of `{subject}`"), || {
            let (code, output) = self.try_run("cluster status");
            let warns = |line: &str| line.starts_with("warning: ") && line.contains(subject);
            (code == Some(0) && output.lines().any(warns)).then_some(())
        });
    }
}

/// Whether the machine that runs the tests may itself be short of space, which nodes then report.
fn own_disk_is_low() -> bool {
    let space = rustix::fs::statvfs(std::env::temp_dir()).expect("a file system");
    space.f_bavail * space.f_frsize < 6 << 30
}
