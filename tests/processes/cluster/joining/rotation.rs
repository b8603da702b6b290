//! `quorate cluster secret rotate` on nodes that have joined with `quorate node start`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{Client, ClientOptions};
use quorate_types::{TaskId, TaskSpec, TaskState};
use serde_json::{Value, json};

use super::{Flags, Machine, Program};
use crate::harness::{QUORATE, TIMEOUT, assert_mentions, https, until};

/// A client's copy of the cluster's credentials.
#[derive(Clone, Debug, PartialEq)]
struct Credentials {
    ca: String,
    token: String,
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

impl Credentials {
    fn client<'a>(&self, nodes: impl IntoIterator<Item = &'a Flags>) -> Client {
        let urls = nodes.into_iter().map(|node| format!("https://{}", node.api));
        let options = ClientOptions::new(urls, Some(self.token.clone()));
        Client::with_ca(ClientOptions { timeout: TIMEOUT, ..options }, self.ca.as_bytes())
            .expect("valid")
    }

    /// The status of a request, or `None` if the handshake fails.
    fn status_at(&self, node: &Flags) -> Option<u16> {
        let request =
            https(Some(self.ca.as_bytes())).get(format!("https://{}/v1/whoami", node.api));
        block_on(async {
            Some(request.bearer_auth(&self.token).send().await.ok()?.status().as_u16())
        })
    }

    #[track_caller]
    fn assert_replace(&self, old: &Self, nodes: &[Flags]) {
        for node in nodes {
            let old_token = Self { token: old.token.clone(), ..self.clone() };
            let old_root = Self { ca: old.ca.clone(), ..self.clone() };
            let answers = [self, &old_token, &old_root].map(|it| it.status_at(node));
            assert_eq!(answers, [Some(200), Some(401), None], "{}", node.name);
        }
    }
}

impl Machine {
    fn credentials(&self, node: &str) -> Credentials {
        let read = |file| self.read(&format!("{node}/{file}"));
        Credentials { ca: read("ca.pem"), token: read("admin-token") }
    }

    fn rotate(&self, flags: &str) -> Value {
        self.run(format!("cluster secret rotate {flags}").trim())
    }

    /// Waits until this many nodes use the secrets that they should, and returns the status.
    fn wait_for_rotation(&self, nodes: usize) -> Value {
        until("the nodes follow the rotation", || {
            let status = self.try_run("cluster secret status").ok()?;
            let current =
                status["nodes"].as_array()?.iter().filter(|it| it["progress"] == "current");
            (current.count() == nodes).then_some(status)
        })
    }

    /// Writes a secret that only the operator can change, and returns its path.
    fn mount(&self, name: &str, secret: &str) -> String {
        let new = self.path("mounted.new");
        fs::write(&new, secret).expect("writable");
        fs::set_permissions(&new, fs::Permissions::from_mode(0o440)).expect("ours");
        fs::rename(new, self.path(name)).expect("writable");
        self.path(name).display().to_string()
    }

    fn files_with(&self, name: &str, text: &str) -> Vec<String> {
        if let Ok(entries) = fs::read_dir(self.path(name)) {
            let names = entries.flatten().map(|it| format!("{name}/{}", it.file_name().display()));
            return names.flat_map(|name| self.files_with(&name, text)).collect();
        }
        let bytes = fs::read(self.path(name)).unwrap_or_default();
        let has_text = String::from_utf8_lossy(&bytes).contains(text);
        has_text.then(|| name.to_owned()).into_iter().collect()
    }
}

/// Runs tasks one after another, each over a new connection that starts at the next node.
struct Load {
    credentials: Mutex<Credentials>,
    completed: Mutex<Vec<TaskId>>,
    is_over: AtomicBool,
}

impl Load {
    fn run(&self, nodes: &[Flags]) {
        let _ends = Ends(self);
        for round in (0..).take_while(|_round| !self.is_over.load(Ordering::Relaxed)) {
            let credentials = self.credentials.lock().expect("usable").clone();
            let client = credentials.client(nodes.iter().cycle().skip(round).take(nodes.len()));
            let spec = TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() };
            let task = block_on(async { client.wait(client.submit(spec).await?.id).await });
            let task = task.expect("no request fails");
            assert_eq!(task.state, TaskState::Completed, "{task:?}");
            self.completed.lock().expect("usable").push(task.id);
        }
    }

    /// Waits until a task has started at every node.
    fn advance(&self) {
        let count = || self.completed.lock().expect("usable").len();
        let target = count() + 6;
        until("the load advances", || {
            assert!(!self.is_over.load(Ordering::Relaxed), "the load has failed");
            (count() >= target).then_some(())
        });
    }

    fn refresh(&self, credentials: Credentials) {
        *self.credentials.lock().expect("usable") = credentials;
        self.advance();
    }
}

/// Ends the load, also if its owner panics.
struct Ends<'a>(&'a Load);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn rotation_under_load_survives_a_killed_node_in_each_phase() {
    let machine = Machine::new();
    let nodes = ["a", "b", "c", "v", "w"].map(Flags::new);
    let restart = |index: usize| Some(machine.start(&nodes[index], &[], index as u64 + 1));
    let mut running: Vec<Option<Program>> = vec![restart(0)];
    let (servers, _id) = machine.invite("--uses 9");
    let (trusted, _id) = machine.invite("--role worker --unrestricted");
    let (restricted, _id) = machine.invite("--role worker --restricted --uses 9");
    for (id, token) in (2..).zip([&servers, &servers, &trusted, &restricted]) {
        running.push(Some(machine.start(&nodes[running.len()], &["--join", token], id)));
    }
    until("three voters", || {
        let status = machine.try_run("cluster status").ok()?;
        (status["nodes"][0]["groups"][0]["voters"] == json!([1, 2, 3])).then_some(())
    });
    machine.run("secret set API_KEY hunter2");
    machine.run("agent deploy dev-echo --on role=worker --replicas 2 --secret API_KEY");
    let issued = machine.run("token create ci --role worker")["token"].take();
    let old = machine.credentials("a");
    let (completed, is_over) = Default::default();
    let load = Load { credentials: Mutex::new(old.clone()), completed, is_over };

    let new = std::thread::scope(|threads| {
        let _ends = Ends(&load);
        threads.spawn(|| load.run(&nodes));
        load.advance();
        // Runs a phase, and kills a node as soon as one of these files has changed.
        let interrupt = |flags: &'static str, files: &[&str], victims: &mut [Option<Program>]| {
            let read = || Vec::from_iter(files.iter().map(|it| fs::read(machine.path(it)).ok()));
            let (before, machine) = (read(), &machine);
            let command = threads.spawn(move || machine.rotate(flags));
            let changed = until(flags, || read().iter().zip(&before).position(|(a, b)| a != b));
            victims[changed] = None;
            (changed, command.join().expect("the phase succeeds"))
        };

        // The server that has taken the new secret dies, usually before any other has it.
        let keyrings = ["a/data.keyring", "b/data.keyring", "c/data.keyring"];
        let (killed, started) = interrupt("--phase trust", &keyrings, &mut running);
        let token = started["admin_token"].as_str().expect("the new token").to_owned();
        load.advance();
        let both = Credentials { ca: machine.read("w/ca.pem"), token };
        assert_eq!(both.ca.matches("BEGIN CERTIFICATE").count(), 2);
        load.refresh(both.clone());
        running[killed] = restart(killed);
        load.advance();

        // A worker misses both remaining phases.
        running[3] = None;
        let (killed, _status) = interrupt("--phase issue", &keyrings, &mut running);
        load.advance();
        running[killed] = restart(killed);
        machine.wait_for_rotation(4);
        let refused =
            machine.try_run(&format!("cluster secret rotate --phase retire --token {}", old.token));
        assert_mentions(&refused.expect_err("it would lock the caller out"), &["use the new one"]);

        let outdated = Credentials { token: old.token.clone(), ..both.clone() }.client(&nodes[4..]);
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let mut events = runtime.block_on(outdated.events(None)).expect("still accepted");
        running[0] = None;
        machine.rotate("--phase retire");
        let ended = async { while let Some(Ok(_event)) = events.next().await {} };
        runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, ended).await })
            .expect("the stream ends");
        load.advance();
        running[0] = restart(0);
        running[3] = restart(3);
        load.advance();
        machine.wait_for_rotation(5);
        let new = machine.credentials("a");
        assert_eq!((&new.token, new.ca.matches("BEGIN CERTIFICATE").count()), (&both.token, 1));
        load.refresh(new.clone());
        new
    });

    new.assert_replace(&old, &nodes);
    let token = issued.as_str().expect("a token").to_owned();
    assert_eq!(Credentials { token, ..new.clone() }.status_at(&nodes[3]), Some(200));
    let late = Flags::new("late");
    for invitation in [&servers, &restricted] {
        machine.refused(&late, &["--join", invitation], 5, "revoked");
    }
    let tasks = load.completed.into_inner().expect("usable");
    block_on(crate::harness::assert_tasks_exist(&new.client(&nodes), &tasks));
    let audit = machine.run("audit ls").to_string();
    assert_eq!(audit.matches("rotate cluster secret").count(), 3, "{audit}");
    assert_eq!(machine.run("context ls").to_string().matches("\"name\"").count(), 1);

    // Only servers have the secret, and only in these files.
    let mut files = machine.files_with(".", &machine.read("b/secret"));
    files.sort();
    let expected =
        ["a", "b", "c"].map(|it| [format!("./{it}/data.keyring"), format!("./{it}/secret")]);
    assert_eq!(files, expected.as_flattened());

    // The new secret alone decrypts the agents' secrets, and starts a new server.
    running.clear();
    for node in ["a", "b", "c"] {
        fs::remove_file(machine.path(&format!("{node}/data.keyring"))).expect("written");
    }
    let mut programs = nodes.each_ref().map(|node| machine.spawn(node, &[], &[]));
    programs.iter_mut().for_each(|program| drop(program.first_json()));
    machine.run("task submit -c echo --input hello --wait");
    let _late = machine.start(&late, &["--join", &machine.invite("").0], 6);
    new.assert_replace(&old, &[late]);
}

#[test]
#[ignore = "soak suite: processes"]
fn mounted_secret_is_rotated_from_a_file_while_a_server_is_offline() {
    let machine = Machine::new();
    let [first, second] = [(); 2].map(|()| quorate_node::new_key());
    let mounted = machine.mount("mounted", &first);
    let nodes = ["a", "b", "c"].map(Flags::new);
    let seeds = nodes.each_ref().map(|node| node.listen.as_str()).join(",");
    let flags = ["--secret-file", &mounted, "--seed", &seeds, "--first", "a"];
    // The nodes start one by one, so that their ids are known.
    let a = machine.start(&nodes[0], &["--secret-file", &mounted], 1);
    let [_b, c] = [1, 2].map(|index| machine.start(&nodes[index], &flags, index as u64 + 1));
    machine.wait_for_voters(3);
    machine.wait_for_rotation(3);
    let old = machine.credentials("a");
    for (flags, cause) in [
        ("--all".to_owned(), "--from-file"),
        ("--phase issue".to_owned(), "no rotation is in progress"),
        (format!("--from-file {mounted}"), "has used secret"),
        (format!("--from-file {}", machine.mount("short", "too short")), "32 to 1024"),
    ] {
        let refused = machine.try_run(&format!("cluster secret rotate {flags}"));
        assert_mentions(&refused.expect_err(&flags), &[cause]);
    }

    drop(c);
    let rotate = format!("--all --from-file {}", machine.mount("next", &format!("{second}\r\n")));
    let rotated = machine.rotate(&rotate);
    assert_eq!(rotated["nodes"][2]["progress"], "offline");
    assert_eq!(
        machine.rotate(&rotate)["rotation"],
        rotated["rotation"],
        "a repeat changes nothing"
    );
    // Both restart with the old secret in their file.
    let _c = machine.start(&nodes[2], &flags, 3);
    let both =
        Credentials { ca: format!("{}\n{}", old.ca, machine.read("a/ca.pem")), ..old.clone() };
    let invited = block_on(both.client(&nodes[2..]).invite(1, TIMEOUT));
    assert_mentions(&invited.expect_err("not even while it catches up").to_string(), &["token"]);
    drop(a);
    let _a = machine.start(&nodes[0], &flags, 1);
    let status = machine.wait_for_rotation(3);
    assert_eq!(status.to_string().matches("outdated").count(), 3);
    assert_eq!(machine.read("mounted"), first);
    let new = machine.credentials("c");
    new.assert_replace(&old, &nodes);
    assert_mentions(
        &String::from_utf8_lossy(&machine.output("doctor").stdout),
        &["secret-file-outdated"],
    );

    let late = Flags::new("late");
    machine.refused(&late, &flags, 5, "another cluster secret");
    machine.mount("mounted", &second);
    let _late = machine.start(&late, &flags, 4);
    until("the servers see the new file", || {
        (!machine.wait_for_rotation(4).to_string().contains("outdated")).then_some(())
    });
    // A backup may need the retired secret after all the other servers are gone.
    until("the retired secret", || machine.files_with("late", &first).pop());
}

#[test]
#[ignore = "soak suite: processes"]
fn abort_keeps_the_old_secret_and_an_older_backup_revives_no_credentials() {
    let machine = Machine::new();
    let nodes = [Flags::new("a")];
    let server = machine.start(&nodes[0], &[], 1);
    let (old, backup) = (machine.credentials("a"), machine.path("backup").display().to_string());
    machine.run("secret set API_KEY hunter2");
    machine.rotate("");
    assert!(machine.rotate("")["admin_token"].is_null(), "the token is shown once");
    let early = machine.try_run("cluster secret rotate --phase retire");
    assert_mentions(&early.expect_err("a phase is missing"), &["cannot follow"]);
    machine.rotate("--phase issue");
    let aborted = machine.credentials("a");
    // This backup has an open rotation, and a secret under the key that is about to be given up.
    machine.run(&format!("cluster backup {backup}"));
    machine.rotate("--abort");
    assert_eq!(machine.credentials("a"), old);
    assert_eq!(
        Credentials { ca: old.ca.clone(), ..aborted.clone() }.status_at(&nodes[0]),
        Some(401)
    );

    let start = || {
        let request = https(Some(old.ca.as_bytes()))
            .post(format!("https://{}/v1/cluster/secret", nodes[0].api));
        let request = request.bearer_auth(&old.token).header("idempotency-key", "start");
        let response = request.json(&json!({ "secret": "7".repeat(32) }));
        block_on(async { response.send().await?.json::<Value>().await }).expect("an answer")
    };
    let started = start();
    assert_eq!((&started["rotation"]["phase"], &start()), (&json!("trust"), &started));
    machine.rotate(&format!("--all --from-file {}", machine.mount("next", &"7".repeat(32))));
    let new = machine.credentials("a");
    assert_eq!(started["admin_token"], *new.token);

    drop(server);
    fs::remove_dir_all(machine.path("a/data")).expect("written");
    let config = machine.path("a/node.toml").display().to_string();
    machine.run(&format!("cluster restore {backup} -f {config}"));
    let _server = machine.start(&nodes[0], &[], 1);
    assert!(machine.wait_for_rotation(1)["rotation"].is_null());
    new.assert_replace(&old, &nodes);
    assert_eq!(Credentials { ca: new.ca.clone(), ..aborted }.status_at(&nodes[0]), Some(401));
    assert_eq!(machine.run("secret ls")["secrets"][0]["decryptable"], true);
    machine.run("agent deploy dev-echo --secret API_KEY");
}

impl Machine {
    /// Starts `quorate node run -f node.toml` in the directory of node `a`.
    fn run_by_bare_name(&self) -> Program {
        let script = r#"cd "$1" && exec "$0" node run -f node.toml -o json"#;
        let dir = self.path("a");
        let arguments = ["-c", script, QUORATE.as_str(), dir.to_str().expect("UTF-8")];
        let mut program = Program::start_program("sh", &arguments, self.path("a.log"), &[]);
        program.first_json();
        program
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn keyring_survives_a_restore_when_the_config_has_a_bare_name() {
    let machine = Machine::new();
    let nodes = [Flags::new("a")];
    let mounted = machine.mount("mounted", &quorate_node::new_key());
    drop(machine.start(&nodes[0], &["--secret-file", &mounted], 1));
    let old = machine.credentials("a");

    let server = machine.run_by_bare_name();
    machine.wait_for_rotation(1);
    machine.run("secret set API_KEY hunter2");
    let next = machine.mount("next", &quorate_node::new_key());
    let token = machine.rotate(&format!("--all --from-file {next}"))["admin_token"].take();
    let token = token.as_str().expect("the new token").to_owned();
    let new = Credentials { ca: machine.read("a/data/ca.pem"), token };
    let backup = machine.path("backup").display().to_string();
    machine.run(&format!("cluster backup {backup}"));
    drop(server);

    let config = machine.path("a/node.toml").display().to_string();
    let restore = || {
        fs::remove_dir_all(machine.path("a/data")).expect("written");
        fs::create_dir(machine.path("a/data")).expect("writable");
        let output = machine.output(&format!("cluster restore {backup} -f {config}"));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(!restore().contains("retired"));
    let server = machine.run_by_bare_name();
    new.assert_replace(&old, &nodes);
    machine.wait_for_rotation(1);
    assert_eq!(machine.run("secret ls")["secrets"][0]["decryptable"], true);
    drop(server);

    // A keyring that an earlier release has put into the data directory is used, and moved out.
    fs::rename(machine.path("a/data.keyring"), machine.path("a/data/keyring")).expect("written");
    let server = machine.run_by_bare_name();
    new.assert_replace(&old, &nodes);
    assert!(!machine.path("a/data/keyring").exists());
    drop(server);

    fs::remove_file(machine.path("a/data.keyring")).expect("moved");
    assert_mentions(&restore(), &["a rotation has retired"]);
}

#[test]
#[ignore = "soak suite: processes"]
fn returning_nodes_refuse_a_retired_token_once_they_reach_a_peer_without_a_quorum() {
    let machine = Machine::new();
    let [a, b, c, w] = ["a", "b", "c", "w"].map(Flags::new);
    // Only `a` votes, so no node can catch up without it.
    let voter = machine.start(&a, &["--voters", "1"], 1);
    let (servers, _id) = machine.invite("--uses 2");
    let peer = machine.start(&b, &["--join", &servers], 2);
    let server = machine.start(&c, &["--join", &servers], 3);
    let worker =
        machine.start(&w, &["--join", &machine.invite("--role worker --unrestricted").0], 4);
    machine.wait_for_rotation(4);
    let old = machine.credentials("a");
    let await_peer = |node: &Flags| {
        until("the node reaches `b`", || {
            let log = machine.read(&format!("{}.log", node.name));
            log.lines().any(|line| line.contains("peer up") && line.contains("n2")).then_some(())
        });
    };
    // A node saves the member list in the background, and without it would not know `b`.
    for node in [&c, &w] {
        until("the node has saved the address of `b`", || {
            let list = fs::read(machine.path(&format!("{}/data/members", node.name))).ok()?;
            String::from_utf8_lossy(&list).contains(&b.listen).then_some(())
        });
    }

    drop((server, worker));
    machine.rotate("--all");
    drop((voter, peer));

    for log in ["c.log", "w.log"] {
        fs::remove_file(machine.path(log)).expect("written");
    }
    let returned = (machine.start(&c, &[], 3), machine.start(&w, &[], 4));
    assert_eq!(old.status_at(&c), Some(200), "an isolated node cannot know");
    let peer = machine.start(&b, &[], 2);
    for node in [&c, &w] {
        await_peer(node);
        assert_eq!(old.status_at(node), Some(401), "{}", node.name);
    }

    drop((returned, peer));
    let _server = machine.start(&c, &[], 3);
    assert_eq!(old.status_at(&c), Some(401), "the server remembers");
    let _voter = machine.start(&a, &[], 1);
    let new = machine.credentials("a");
    until("the new token works", || (new.status_at(&c) == Some(200)).then_some(()));
}
