//! A council of real nodes with one Byzantine member.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_signing::decision::{Batch, Decision};
use quorate_signing::members::Change;
use quorate_types::council::{ApplyDecision, Decided, Proposal};
use quorate_types::kv::Value;
use quorate_types::plugin::RegistryChange;
use quorate_types::{Digest, cbor};

use crate::harness::{
    Program, TIMEOUT, TestCluster, advances, checks_timing, client, client_with_timeout,
    create_cluster, quorate, scale, start_all, until_async,
};

pub(crate) const FAULTY: &str = env!("CARGO_BIN_EXE_quorate-faulty");
/// Concurrent proposers.
const CLIENTS: u64 = 32;

/// The size and the faults of a council.
struct Scenario {
    size: u8,
    byzantine: usize,
    /// A member that is killed and restarted.
    killed: Option<usize>,
    quorum: usize,
}

/// Minimum decisions per second in the timing suite.
const RATE_MIN: f64 = 100.0;

pub(crate) fn motion(client: u64, number: u64) -> Proposal {
    let value = Value::from(format!("{client} wants {number}").as_str());
    Proposal { topic: format!("of-{client}"), value, key: number.to_string() }
}

/// Sorts proposals by subject, to ignore the order of decision.
pub(crate) fn sorted(proposals: impl IntoIterator<Item = Proposal>) -> Vec<Proposal> {
    let mut proposals: Vec<Proposal> = proposals.into_iter().collect();
    proposals.sort_by(|one, other| (&one.topic, &one.key).cmp(&(&other.topic, &other.key)));
    proposals
}

/// All proposals that this node reports as decided, once it reaches this height.
pub(crate) async fn decided(client: &Client, last: u64) -> Vec<Decided> {
    let (mut all, mut after) = (Vec::new(), 0);
    let know = async {
        while after < last {
            let page = client.council_decisions(after, None, 1_000, 5_000).await;
            let page = page.expect("a reply");
            after = page.after;
            all.extend(page.decisions);
        }
    };
    tokio::time::timeout(TIMEOUT, know).await.expect("the node catches up");
    all
}

/// The three honest members are also Raft voters; the Byzantine member is not.
#[tokio::test(flavor = "multi_thread")]
async fn four_members_decide_although_one_is_byzantine() {
    decide(Scenario { size: 4, byzantine: 3, killed: None, quorum: 3 }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn seven_members_decide_although_one_is_byzantine_and_one_is_killed() {
    decide(Scenario { size: 7, byzantine: 1, killed: Some(3), quorum: 5 }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn key_decides_one_proposal_at_every_node_and_after_a_restart() {
    /// More heights than lie between two checkpoints, so that keys must come from the archive.
    const HEIGHTS: u64 = 260;
    let mut cluster = TestCluster::of(4).await;
    let connect = |url| client([url], cluster.token());
    let nodes: Vec<Client> = cluster.urls().into_iter().map(connect).collect();
    let keyed = |topic: &str, value: &str| Proposal {
        topic: topic.to_owned(),
        value: value.into(),
        key: "k".to_owned(),
    };
    let is_conflict =
        |error: quorate_client::ClientError| error.to_string().contains("`k` already belongs");

    let (one, other) = (keyed("budget", "1200"), keyed("budget", "999"));
    let first = match tokio::join!(nodes[0].decide(&one), nodes[1].decide(&other)) {
        (Ok(first), Err(error)) | (Err(error), Ok(first)) => {
            assert!(is_conflict(error));
            first
        }
        both => panic!("exactly one proposal is decided: {both:?}"),
    };
    for number in 0..HEIGHTS {
        nodes[2].decide(&motion(0, number)).await.expect("a decision");
    }
    for node in &nodes {
        assert_eq!(decided(node, first.height + HEIGHTS).await.len() as u64, 1 + HEIGHTS);
    }
    for index in 0..nodes.len() {
        cluster.kill_node(index).expect("the node was running");
    }
    start_all(&mut cluster).await;
    for node in &nodes {
        assert_eq!(node.decide(&first.motion).await.expect("the recorded decision"), first);
        assert!(node.decide(&keyed("budget", "7")).await.is_err_and(is_conflict));
    }
    nodes[0].decide(&keyed("other", "7")).await.expect("each topic has its own keys");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn doctor_reports_a_corrupt_decision_until_it_is_repaired() {
    let mut cluster = TestCluster::of(4).await;
    let url = cluster.urls()[0].clone();
    let node = client([url.clone()], cluster.token());
    node.decide(&motion(0, 1)).await.expect("a decision");
    for index in 1..4 {
        cluster.kill_node(index).expect("the node was running");
    }

    let file = cluster.dir().join("node-1/data/decisions/000000000000");
    std::fs::write(file, b"corrupt").expect("writable");
    // The client retries a 503 until its timeout.
    let reader = client_with_timeout([url], cluster.token(), Duration::from_secs(2));
    reader.decision_proof(1).await.expect_err("corrupt");

    let finding = async || {
        let findings = node.quick_diagnosis().await.expect("a diagnosis").findings;
        findings.into_iter().find(|finding| finding.check == "decisions-unreadable")
    };
    let found = until_async("the finding", &finding).await;
    assert!(found.summary.ends_with("heights: 1"), "{found:?}");

    for index in 1..4 {
        cluster.start_node(index).expect("the node starts");
    }
    until_async("the repair", async || finding().await.is_none().then_some(())).await;
    node.decision_proof(1).await.expect("the repaired decision");
}

/// Every node verifies the council's certificate before it changes a slot's policy.
#[tokio::test(flavor = "multi_thread")]
async fn slot_accepts_council_decision_and_rejects_forgery() {
    let cluster = TestCluster::of(4).await;
    let client = cluster.connect();
    let run = |command: &str| quorate(command, &cluster.urls(), cluster.token());
    let done = |command: &str| {
        let (code, output) = run(command);
        assert_eq!(code, Some(0), "{command}: {output}");
        output
    };
    let folder = cluster.dir().display();
    let by = format!("--genesis {folder}/node-1/council/genesis.toml --operator {folder}/operator");
    // This long poll lasts for most of the client's timeout.
    let follower = client_with_timeout(cluster.urls(), cluster.token(), Duration::from_secs(10));
    let none = follower.council_decisions(0, None, 1, u64::MAX).await.expect("an answer in time");
    assert_eq!(none.decisions, [], "the long poll returns no decision");
    done("policy apply round-robin");
    done(&format!("bft slot balancer --pin least-used {by}"));
    let (code, output) = run("policy apply load-aware");
    assert!(code == Some(5) && output.contains("takes what the council has decided"), "{output}");
    done("policy apply least-used");
    let output = done("policy rollback");
    assert!(output.contains("default"), "what was there before was not decided: {output}");

    // Forge a decision for another policy.
    let chain = client.council_chain().await.expect("replies");
    let mut forged: Decision = cbor::decode(&chain, chain.len()).expect("one decision");
    let mut batch = Batch::decode(&forged.body).expect("a batch");
    let reconfiguration = batch.reconfiguration.as_mut().expect("a change");
    let Change::Pin(mandate) = &mut reconfiguration.change else { panic!("{reconfiguration:?}") };
    mandate.component = Some(Digest::of(b"another"));
    forged.body = cbor::encode(&batch).into();
    forged.certificate.value = Digest::of(&forged.body);
    forged.certificate.epoch += 1;
    let decision = Value(cbor::encode(&forged).into());
    let apply_decision =
        RegistryChange::Heed(ApplyDecision { genesis: Value::default(), decision });
    let refused =
        client.change_registry(&apply_decision).await.expect_err("a forged decision is rejected");
    assert!(refused.to_string().contains("the council did not decide this"), "{refused}");
    let audit = done("audit ls --limit 1");
    assert!(audit.contains("follow decision") && audit.contains("did not decide"), "{audit}");

    done(&format!("bft slot balancer --unpin {by}"));
    done("policy apply load-aware");
}

async fn decide(Scenario { size, byzantine, killed, quorum }: Scenario) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), size, Vec::new());
    let start = |at: usize| {
        let folder = dir.path().join(format!("node-{}", at + 1));
        let file = folder.join("node.toml").display().to_string();
        let run = ["node", "run", "-f", &file];
        let lies = ["--fault", "equivocator"];
        let (program, flags) = if at == byzantine {
            (FAULTY, &lies[..])
        } else {
            (crate::harness::QUORATE.as_str(), &[][..])
        };
        let arguments: Vec<&str> = flags.iter().chain(&run).copied().collect();
        Program::start_program(program, &arguments, folder.join("log.jsonl"), &[])
    };
    let mut nodes: Vec<Program> = (0..usize::from(size)).map(start).collect();
    cluster.wait_all_ready(TIMEOUT).await.expect("replies");
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let honest: Vec<String> = [0, 2].map(|at: usize| urls[at].clone()).to_vec();

    let half = scale("QUORATE_COUNCIL_DECISIONS", 600).div_ceil(2);
    let (over, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let begun = Instant::now();
    let clients = (0..CLIENTS).map(|number| {
        let client = client(honest.clone(), &token);
        let (over, count) = (Arc::clone(&over), Arc::clone(&count));
        tokio::spawn(async move {
            let (mut wanted, mut last) = (0, 0);
            while !over.load(Ordering::Relaxed) {
                wanted += 1;
                let motion = motion(number, wanted);
                let decided = client.decide(&motion).await.expect("a quorum is up");
                assert_eq!(decided.motion, motion);
                last = decided.height;
                count.fetch_add(1, Ordering::Relaxed);
            }
            (wanted, last)
        })
    });
    let clients: Vec<_> = clients.collect();
    advances("decisions", &count, half).await;
    if let Some(killed) = killed {
        nodes[killed].signal("KILL");
        nodes[killed].end();
    }
    let before = count.load(Ordering::Relaxed);
    if let Some(killed) = killed {
        nodes[killed] = start(killed);
    }
    advances("decisions in the second half", &count, half).await;
    // The load continues until the honest members have evidence of the equivocation.
    for url in &honest {
        let client = client([url.clone()], &token);
        let named = async || client.council().await.expect("a status").liars.pop();
        until_async("evidence against the Byzantine member", named).await;
    }
    over.store(true, Ordering::Relaxed);
    let (mut wanted, mut last) = (BTreeMap::new(), 0);
    for (number, client) in (0..).zip(clients) {
        let (motions, height) = client.await.expect("no proposal is rejected");
        wanted.insert(number, motions);
        last = last.max(height);
    }
    let all = count.load(Ordering::Relaxed);
    let rate = all as f64 / begun.elapsed().as_secs_f64();
    eprintln!(
        "{size} members: {all} decisions, {rate:.0} a second, {} of them in the second half",
        all - before
    );
    assert!(!checks_timing() || rate >= RATE_MIN, "only {rate:.0} decisions per second");
    assert!(all > before, "the council decides without the killed member");

    // Every acknowledged proposal is decided once, identically on every node.
    let there = decided(&client([urls[0].clone()], &token), last).await;
    let told = sorted(there.iter().map(|decided| decided.motion.clone()));
    let asked = sorted(
        wanted
            .into_iter()
            .flat_map(|(number, last)| (1..=last).map(move |nth| motion(number, nth))),
    );
    assert!(told == asked, "{} were decided, and {} wanted", told.len(), asked.len());
    for url in &urls {
        let here = decided(&client([url.clone()], &token), last).await;
        assert!(here == there, "{url} has decided something else");
    }

    // Every honest node names the Byzantine member and no other.
    let mut standings = Vec::new();
    for url in &honest {
        standings.push(client([url.clone()], &token).council().await.expect("a status"));
    }
    let standing = &standings[0];
    for standing in &standings {
        let accused: Vec<_> = standing.liars.iter().map(|byzantine| byzantine.key).collect();
        assert_eq!(accused, [standing.members[byzantine].key], "{standing:?}");
    }
    let genesis = dir.path().join("node-1/council/genesis.toml");
    proves((&genesis, quorum), last, (&urls, &token), dir.path());
    let evict = format!("bft member evict {}", standing.members[byzantine].key);
    let Some(killed) = killed else {
        let (code, said) = quorate(&evict, &honest, &token);
        assert!(code == Some(4) && said.contains("fewer than 4 members"), "{code:?}: {said}");
        return;
    };

    // Evidence alone removes that member. The operator gives another member a new key.
    let run = |verb: String, word: &str| {
        let (code, said) = quorate(&verb, &honest, &token);
        assert!(code == Some(0) && said.contains(word), "{verb}: {code:?}: {said}");
        said
    };
    run(evict, "epoch 1, ");
    let folder = dir.path().join(format!("node-{}/council", killed + 1));
    let next = folder.join("next");
    let new = run(format!("bft key {}", next.display()), "").trim().to_owned();
    let (old, operator) = (standing.members[killed].key, dir.path().join("operator"));
    let signed = format!("--genesis {} --operator {}", genesis.display(), operator.display());
    run(format!("bft member replace {old} {new} {signed}"), "epoch 2, ");
    nodes[killed].signal("TERM");
    nodes[killed].end();
    std::fs::rename(&next, folder.join("key")).expect("I/O");
    nodes[killed] = start(killed);
    cluster.wait_all_ready(TIMEOUT).await.expect("replies");
    let renewed = client([urls[killed].clone()], &token);
    let decided = renewed.decide(&motion(CLIENTS, 1)).await.expect("a quorum is up");
    let standing = renewed.council().await.expect("a reply");
    assert!(standing.seat.is_some() && standing.barred.is_none(), "{standing:?}");
    let (proof, chain) = (dir.path().join("late"), dir.path().join("chain"));
    let files = format!("{} --chain {}", proof.display(), chain.display());
    run(format!("bft get {} --out {files}", decided.height), "");
    run(format!("bft verify {files} --genesis {}", genesis.display()), "in epoch 2");
}

/// A certificate verifies against the genesis, and a modified one does not.
fn proves(
    (genesis, quorum): (&Path, usize),
    height: u64,
    (urls, token): (&[String], &str),
    dir: &Path,
) {
    let (proof, forged) = (dir.join("proof"), dir.join("forged"));
    let (code, output) =
        quorate(&format!("bft get {height} --out {}", proof.display()), urls, token);
    assert_eq!(code, Some(0), "{output}");
    let verify = |file: &Path| {
        let command = format!("bft verify {} --genesis {}", file.display(), genesis.display());
        quorate(&command, &[], "")
    };
    let (code, output) = verify(&proof);
    assert!(
        code == Some(0) && output.contains(&format!("decided by {quorum} members")),
        "{output}"
    );
    let mut bytes = std::fs::read(&proof).expect("written");
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&forged, bytes).expect("writable");
    let (code, output) = verify(&forged);
    assert_eq!(code, Some(7), "{output}");
}
