//! No Byzantine behaviour of one of four real nodes stops the others from deciding.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_types::Character;

use crate::council::{FAULTY, decided, motion, sorted};
use crate::harness::{Program, QUORATE, WITHIN, client, comes, lay_out, quorate};

const MEMBERS: usize = 4;
/// The Byzantine member, and the twin node that shares its key.
const LIAR: usize = 3;
const TWIN: usize = 4;
/// Concurrent proposers, and proposals per proposer. There are more heights than members, so the
/// Byzantine member gets to propose.
const CLIENTS: u64 = 6;
const EACH: u64 = 5;

fn folder(dir: &Path, at: usize) -> PathBuf {
    dir.join(format!("node-{}", at + 1)).join("council")
}

/// Runs a command that needs no cluster, and returns the last word of its output.
fn made(verb: &str) -> String {
    let (code, said) = quorate(verb, &[], "");
    assert_eq!(code, Some(0), "{verb}: {said}");
    said.split_whitespace().last().unwrap_or_default().to_owned()
}

/// Sets up a council by hand as the manual does, plus a fifth node with the fourth's key.
fn begin(dir: &Path) {
    let mut keys = Vec::new();
    for at in 0..=TWIN {
        let folder = folder(dir, at);
        fs::create_dir_all(&folder).expect("ours");
        if at < MEMBERS {
            keys.push(made(&format!("bft key {}", folder.join("key").display())));
        }
        let file = folder.with_file_name("node.toml");
        let text = fs::read_to_string(&file).expect("laid out");
        fs::write(file, format!("{text}\n[council]\ndir = \"council\"\n")).expect("ours");
    }
    let operator = made(&format!("bft key {}", dir.join("operator").display()));
    let genesis = dir.join("genesis.toml");
    let members = keys.join(",");
    made(&format!(
        "bft init {} --cluster here --member {members} --operator {operator}",
        genesis.display()
    ));
    for at in 0..=TWIN {
        fs::copy(&genesis, folder(dir, at).join("genesis.toml")).expect("ours");
    }
    fs::copy(folder(dir, LIAR).join("key"), folder(dir, TWIN).join("key")).expect("ours");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn no_liar_keeps_a_council_from_deciding() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = lay_out(dir.path(), 5, Vec::new());
    begin(dir.path());
    let start = |at: usize, liar: Option<Character>| {
        let folder = dir.path().join(format!("node-{}", at + 1));
        let file = folder.join("node.toml").display().to_string();
        let (program, flags) =
            liar.map_or((QUORATE, Vec::new()), |liar| (FAULTY, vec!["--fault", liar.name()]));
        let arguments = [&flags[..], &["node", "run", "-f", &file]].concat();
        Program::start_program(program, &arguments, folder.join("log.jsonl"), &[])
    };
    let _honest: Vec<Program> = (0..LIAR).map(|at| start(at, None)).collect();
    let (urls, token) = (cluster.urls()[..LIAR].to_vec(), cluster.token().to_owned());
    let cluster_of = [("QUORATE_URL", urls[0].as_str()), ("QUORATE_TOKEN", &token)];

    let (mut asked, mut last) = (Vec::new(), 0);
    // Twins run first, because bootstrapping needs every node.
    for (number, character) in (0..).zip(Character::ALL.into_iter().rev()) {
        // Two honest nodes with one key act as one Byzantine member.
        let (last_node, lies) =
            if character == Character::Twin { (TWIN, None) } else { (LIAR, Some(character)) };
        let mut liars: Vec<Program> = (LIAR..=last_node).map(|at| start(at, lies)).collect();
        for at in 0..=last_node {
            cluster.wait_ready(at, WITHIN).await.expect("it serves");
        }
        let asked_of = client([urls[0].clone()], &token);
        let speaks = async || {
            let standing = asked_of.council().await.expect("it tells");
            standing.members[LIAR].node.is_some().then_some(())
        };
        comes("the liar's greeting", speaks).await;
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
            for (height, motion) in client.await.expect("nobody is refused") {
                last = last.max(height);
                asked.push(motion);
            }
        }
        if character == Character::Equivocator {
            // Some member sees both conflicting votes, at this height or a later one, and reports
            // them.
            let mut nth = EACH;
            for url in &urls {
                let client = client([url.clone()], &token);
                let named = async || {
                    let standing = client.council().await.expect("it tells");
                    if standing.liars.is_empty() {
                        let motion = motion(number * CLIENTS, nth);
                        let there = client.decide(&motion).await.expect("a quorum is up");
                        (last, nth) = (last.max(there.height), nth + 1);
                        asked.push(motion);
                    }
                    (!standing.liars.is_empty()).then_some(())
                };
                comes("the proof of a lie", named).await;
            }
        }
        liars.iter_mut().for_each(|liar| {
            liar.signal("KILL");
            liar.end();
        });
    }
    let watch = ["bft", "watch", "--after", "0"];
    let mut follower = Program::start(&watch, dir.path().join("watch"), &cluster_of);
    assert!(follower.first_line().starts_with("1."), "`bft watch` begins with the first height");

    let asked = sorted(asked);
    let mut first = None;
    for url in &urls {
        let client = client([url.clone()], &token);
        let here = decided(&client, last).await;
        let there = first.get_or_insert_with(|| here.clone());
        assert!(here == *there, "{url} has decided something else");
        let told = sorted(here.into_iter().map(|decided| decided.motion));
        assert!(told == asked, "{} were decided, and {} wanted", told.len(), asked.len());
        let standing = client.council().await.expect("it tells");
        let honest = |key| standing.members[..LIAR].iter().any(|member| member.key == key);
        assert!(!standing.liars.iter().any(|liar| honest(liar.key)), "{standing:?}");
        assert!(!standing.liars.is_empty(), "some of this can be proven");
    }
    // The fifth node still has the fourth's key, and now sees its later signatures.
    for file in fs::read_dir(folder(dir.path(), LIAR)).expect("ours") {
        let file = file.expect("readable").path();
        let name = file.file_name().expect("a file");
        fs::copy(&file, folder(dir.path(), TWIN).join(name)).expect("ours");
    }
    let _old = start(TWIN, None);
    cluster.wait_ready(TWIN, WITHIN).await.expect("it serves");
    let old = client([cluster.urls()[TWIN].clone()], &token);
    let standing = old.council().await.expect("it tells");
    let barred = standing.barred.unwrap_or_default();
    assert!(barred.contains("has said more than its log knows"), "{barred}");
    assert_eq!(Some(decided(&old, last).await), first, "it follows");
    believes_no_node(dir.path(), &urls, &token);
}

/// Given the genesis, a client verifies each decision by its certificate.
fn believes_no_node(dir: &Path, urls: &[String], token: &str) {
    let genesis = dir.join("genesis.toml");
    let decide = |genesis: &Path| {
        let verb = format!("decide budget 1200 --key 2026-12 --genesis {}", genesis.display());
        quorate(&verb, urls, token)
    };
    let (code, said) = decide(&genesis);
    assert!(code == Some(0) && said.contains("by 3 members"), "{code:?}: {said}");
    let text = fs::read_to_string(&genesis).expect("written");
    let other = dir.join("other.toml");
    fs::write(&other, text.replace("\"here\"", "\"there\"")).expect("ours");
    let (code, said) = decide(&other);
    assert!(code == Some(2) && said.contains("and the council is"), "{code:?}: {said}");
}
