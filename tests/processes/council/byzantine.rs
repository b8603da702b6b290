//! No Byzantine behaviour of one of four real nodes stops the others from deciding.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_types::ByzantineBehaviour;

use crate::council::decisions::{FAULTY, decided, motion, sorted};
use crate::harness::{Program, QUORATE, TIMEOUT, client, create_cluster, quorate, until_async};

const MEMBERS: usize = 4;
/// The Byzantine member, and the twin node that shares its key.
const BYZANTINE: usize = 3;
const TWIN: usize = 4;
/// Concurrent proposers, and proposals per proposer. There are more heights than members, so the
/// Byzantine member gets to propose.
const CLIENTS: u64 = 6;
const EACH: u64 = 5;

fn folder(dir: &Path, at: usize) -> PathBuf {
    dir.join(format!("node-{}", at + 1)).join("council")
}

/// Runs a command that needs no cluster, and returns the last word of its output.
fn made(command: &str) -> String {
    let (code, output) = quorate(command, &[], "");
    assert_eq!(code, Some(0), "{command}: {output}");
    output.split_whitespace().last().unwrap_or_default().to_owned()
}

/// Sets up a council by hand as the manual does, plus a fifth node with the fourth's key.
fn begin(dir: &Path) {
    let mut keys = Vec::new();
    for at in 0..=TWIN {
        let folder = folder(dir, at);
        fs::create_dir_all(&folder).expect("I/O");
        if at < MEMBERS {
            keys.push(made(&format!("bft key {}", folder.join("key").display())));
        }
        let file = folder.with_file_name("node.toml");
        let text = fs::read_to_string(&file).expect("a config");
        fs::write(file, format!("{text}\n[council]\ndir = \"council\"\n")).expect("I/O");
    }
    let operator = made(&format!("bft key {}", dir.join("operator").display()));
    let genesis = dir.join("genesis.toml");
    let members = keys.join(",");
    made(&format!(
        "bft init {} --cluster here --member {members} --operator {operator}",
        genesis.display()
    ));
    for at in 0..=TWIN {
        fs::copy(&genesis, folder(dir, at).join("genesis.toml")).expect("I/O");
    }
    fs::copy(folder(dir, BYZANTINE).join("key"), folder(dir, TWIN).join("key")).expect("I/O");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn council_decides_under_every_byzantine_behavior() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 5, Vec::new());
    begin(dir.path());
    let start = |at: usize, byzantine: Option<ByzantineBehaviour>| {
        let folder = dir.path().join(format!("node-{}", at + 1));
        let file = folder.join("node.toml").display().to_string();
        let (program, flags) = byzantine.map_or((QUORATE.as_str(), Vec::new()), |byzantine| {
            (FAULTY, vec!["--fault", byzantine.name()])
        });
        let arguments = [&flags[..], &["node", "run", "-f", &file]].concat();
        Program::start_program(program, &arguments, folder.join("log.jsonl"), &[])
    };
    let _honest: Vec<Program> = (0..BYZANTINE).map(|at| start(at, None)).collect();
    let (urls, token) = (cluster.urls()[..BYZANTINE].to_vec(), cluster.token().to_owned());
    let cluster_of = [("QUORATE_URL", urls[0].as_str()), ("QUORATE_TOKEN", &token)];

    let (mut requested, mut last) = (Vec::new(), 0);
    // Twins run first, because bootstrapping needs every node.
    for (number, behavior_kind) in (0..).zip(ByzantineBehaviour::ALL.into_iter().rev()) {
        // Two honest nodes with one key act as one Byzantine member.
        let (last_node, behavior) = if behavior_kind == ByzantineBehaviour::Twin {
            (TWIN, None)
        } else {
            (BYZANTINE, Some(behavior_kind))
        };
        let mut byzantine_nodes: Vec<Program> =
            (BYZANTINE..=last_node).map(|at| start(at, behavior)).collect();
        for at in 0..=last_node {
            cluster.wait_ready(at, TIMEOUT).await.expect("a reply");
        }
        let asked_of = client([urls[0].clone()], &token);
        let speaks = async || {
            let status = asked_of.council().await.expect("a reply");
            status.members[BYZANTINE].node.is_some().then_some(())
        };
        until_async("the Byzantine node's startup", speaks).await;
        let wants = |of: u64| {
            let client = client(urls.clone(), &token);
            tokio::spawn(async move {
                let mut decided = Vec::new();
                for nth in 0..EACH {
                    let motion = motion(of, nth);
                    let there = client.decide(&motion).await.expect("a quorum is up");
                    decided.push((there.height, motion));
                }
                decided
            })
        };
        let clients: Vec<_> = (0..CLIENTS).map(|of| wants(number * CLIENTS + of)).collect();
        for client in clients {
            for (height, motion) in client.await.expect("no proposal is rejected") {
                last = last.max(height);
                requested.push(motion);
            }
        }
        if behavior_kind == ByzantineBehaviour::Equivocator {
            // Some member sees both conflicting votes, at this height or a later one, and reports
            // them.
            let mut nth = EACH;
            for url in &urls {
                let client = client([url.clone()], &token);
                let named = async || {
                    let status = client.council().await.expect("a reply");
                    if status.liars.is_empty() {
                        let motion = motion(number * CLIENTS, nth);
                        let there = client.decide(&motion).await.expect("a quorum is up");
                        (last, nth) = (last.max(there.height), nth + 1);
                        requested.push(motion);
                    }
                    (!status.liars.is_empty()).then_some(())
                };
                until_async("evidence of misbehaviour", named).await;
            }
        }
        byzantine_nodes.iter_mut().for_each(|byzantine| {
            byzantine.signal("KILL");
            byzantine.end();
        });
    }
    let watch = ["bft", "watch", "--after", "0"];
    let mut follower = Program::start(&watch, dir.path().join("watch"), &cluster_of);
    assert!(follower.first_line().starts_with("1."), "`bft watch` begins with the first height");

    let requested = sorted(requested);
    let mut first = None;
    for url in &urls {
        let client = client([url.clone()], &token);
        let here = decided(&client, last).await;
        let there = first.get_or_insert_with(|| here.clone());
        assert!(here == *there, "{url} has decided something else");
        let reported = sorted(here.into_iter().map(|decided| decided.motion));
        assert!(
            reported == requested,
            "{} were decided, and {} wanted",
            reported.len(),
            requested.len()
        );
        let status = client.council().await.expect("a reply");
        let honest = |key| status.members[..BYZANTINE].iter().any(|member| member.key == key);
        assert!(!status.liars.iter().any(|byzantine| honest(byzantine.key)), "{status:?}");
        assert!(!status.liars.is_empty(), "some of this can be proven");
    }
    // The fifth node still has the fourth's key, and now sees its later signatures.
    for file in fs::read_dir(folder(dir.path(), BYZANTINE)).expect("I/O") {
        let file = file.expect("readable").path();
        let name = file.file_name().expect("a file");
        fs::copy(&file, folder(dir.path(), TWIN).join(name)).expect("I/O");
    }
    let _old = start(TWIN, None);
    cluster.wait_ready(TWIN, TIMEOUT).await.expect("a reply");
    let old = client([cluster.urls()[TWIN].clone()], &token);
    let status = old.council().await.expect("a reply");
    let barred = status.barred.unwrap_or_default();
    assert!(barred.contains("lacks votes that this member signed"), "{barred}");
    assert_eq!(Some(decided(&old, last).await), first, "it follows");
    assert_certificates_checked(dir.path(), &urls, &token);
}

/// Given the genesis, a client verifies each decision by its certificate.
fn assert_certificates_checked(dir: &Path, urls: &[String], token: &str) {
    let genesis = dir.join("genesis.toml");
    let decide = |genesis: &Path| {
        let command = format!("decide budget 1200 --key 2026-12 --genesis {}", genesis.display());
        quorate(&command, urls, token)
    };
    let (code, output) = decide(&genesis);
    assert!(code == Some(0) && output.contains("by 3 members"), "{code:?}: {output}");
    let text = fs::read_to_string(&genesis).expect("written");
    let other = dir.join("other.toml");
    fs::write(&other, text.replace("\"here\"", "\"there\"")).expect("I/O");
    let (code, output) = decide(&other);
    assert!(code == Some(2) && output.contains("and the council is"), "{code:?}: {output}");
}
