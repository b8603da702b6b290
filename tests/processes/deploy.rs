//! Runs the commands and environments of the files in `host/deploy`, in network namespaces.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;

use serde_json::Value;

use crate::harness::{TIMEOUT, until};
use crate::lan::{Lan, Process};

const MANIFEST: &str = include_str!("../../host/deploy/kubernetes.yaml");
const UNIT: &str = include_str!("../../host/deploy/quorate.service");
const DOCKERFILE: &str = include_str!("../../host/deploy/Dockerfile");

const PODS: [usize; 3] = [0, 1, 2];
const CLIENT: usize = 3;
const NAMESPACE: &str = "prod";

/// Returns the lines that are nested under `key` in the manifest, without their indentation.
fn block(key: &str) -> Vec<&'static str> {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut lines = MANIFEST.lines().skip_while(|line| line.trim() != key);
    let outer = indentation(lines.next().expect("the key is in the manifest"));
    lines.take_while(|line| indentation(line) > outer).map(str::trim).collect()
}

/// Moves the absolute paths of a deployment into the host's home directory.
fn relocate(lan: &Lan, host: usize, text: &str) -> String {
    let root = lan.home(host).display().to_string();
    let moved = |text: String, path| text.replace(path, &format!("{root}{path}"));
    ["/var/lib/quorate", "/etc/quorate"].into_iter().fold(text.to_owned(), moved)
}

/// Starts a pod's container as the kubelet would: mounts its volumes, resolves its environment, and
/// expands `$(NAME)` in later variables and in the arguments.
fn start_pod(lan: &Lan, pod: usize) -> Process {
    for mount in block("volumeMounts:").iter().filter_map(|line| line.strip_prefix("mountPath: ")) {
        fs::create_dir_all(relocate(lan, pod, mount)).expect("a folder");
    }
    let secret = relocate(lan, pod, "/etc/quorate/secret");
    let volumes = block("volumes:");
    let mode = volumes.iter().find_map(|line| line.strip_prefix("defaultMode: "));
    let mode = fs::Permissions::from_mode(mode.expect("a mode").parse().expect("a number"));
    if !fs::exists(&secret).expect("readable") {
        fs::write(&secret, "4f".repeat(32)).expect("written");
        fs::set_permissions(&secret, mode).expect("our file");
    }

    let expand = |text: &str, variables: &[(&str, String)]| {
        let set = |text: String, (name, value): &(&str, String)| {
            text.replace(&format!("$({name})"), value)
        };
        relocate(lan, pod, &variables.iter().fold(text.trim_matches('"').to_owned(), set))
    };
    let image_home = DOCKERFILE.lines().find_map(|line| line.strip_prefix("ENV HOME="));
    let mut variables = vec![("HOME", relocate(lan, pod, image_home.expect("a home")))];
    let mut name = "";
    for (key, value) in block("env:").iter().filter_map(|line| line.split_once(": ")) {
        match (key, value) {
            ("- name", _) => name = value,
            ("value", _) => variables.push((name, expand(value, &variables))),
            ("fieldPath", "metadata.name") => variables.push((name, format!("quorate-{pod}"))),
            ("fieldPath", "metadata.namespace") => variables.push((name, NAMESPACE.to_owned())),
            other => panic!("the test does not understand {other:?}"),
        }
    }
    let arguments = block("args:").into_iter().map(|line| expand(&line[2..], &variables));
    let arguments: Vec<String> = arguments.collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let variables: Vec<_> = variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
    lan.spawn(pod, &arguments, &variables)
}

/// Whether a probe passes. Like the kubelet, it uses the pod's address and accepts any certificate.
fn probe(lan: &Lan, pod: usize, probe: &str) -> bool {
    let lines = block(probe);
    let field = |key| lines.iter().find_map(|line| line.strip_prefix(key)).expect("a field");
    let url = format!("{}://{}:7400{}", field("scheme: "), lan.address(pod), field("path: "));
    let mut curl = lan.command(CLIENT, "curl");
    curl.args(["--insecure", "--fail", "--max-time", "5", &url]);
    curl.output().expect("`curl` is installed").status.success()
}

/// Runs a command through the client service, with the credentials from the first pod's volume.
fn client(lan: &Lan, command: &str) -> Option<String> {
    let file = |name| relocate(lan, 0, &format!("/var/lib/quorate/node/{name}"));
    let token = fs::read_to_string(file("admin-token")).ok()?;
    let (url, ca) = (format!("https://quorate-api.{NAMESPACE}.svc:7400"), file("ca.pem"));
    let variables =
        [("QUORATE_URL", &*url), ("QUORATE_TOKEN", token.trim()), ("QUORATE_CA_CERT", &ca)];
    let (code, out, _err) =
        lan.quorate(CLIENT, &command.split(' ').collect::<Vec<_>>(), &variables);
    (code == Some(0)).then_some(out)
}

fn wait_until_formed(lan: &Lan) {
    for pod in PODS {
        until("the pod is ready", || probe(lan, pod, "readinessProbe:").then_some(()));
    }
    until("three nodes vote in one cluster", || {
        let status: Value = serde_json::from_str(&client(lan, "cluster status -o json")?).ok()?;
        let nodes = status["nodes"].as_array()?;
        let votes = |node: &Value| node["groups"][0]["voters"].as_array().map(Vec::len) == Some(3);
        (nodes.len() == 3 && nodes.iter().all(votes)).then_some(())
    });
}

#[test]
fn stateful_set_forms_a_cluster_and_survives_rescheduling() {
    let Some(lan) = Lan::new(4) else { return };
    for service in ["quorate", "quorate-api"] {
        lan.set_records(&format!("{service}.{NAMESPACE}.svc"), &PODS);
    }
    for pod in PODS {
        lan.set_records(&format!("quorate-{pod}.quorate.{NAMESPACE}.svc"), &[pod]);
    }

    // A pod that starts before the first one is alive, but waits.
    let early = start_pod(&lan, 2);
    until("the pod is alive", || probe(&lan, 2, "livenessProbe:").then_some(()));
    assert!(!probe(&lan, 2, "readinessProbe:"), "{}", early.log());
    let others = [0, 1].map(|pod| start_pod(&lan, pod));
    wait_until_formed(&lan);
    assert!(client(&lan, "kv put app/config hello").is_some());

    // Rescheduled pods keep their volumes and names, and get new addresses.
    drop((early, others));
    lan.renumber();
    let _pods = PODS.map(|pod| start_pod(&lan, pod));
    wait_until_formed(&lan);
    assert_eq!(client(&lan, "kv get app/config").as_deref().map(str::trim), Some("hello"));
}

#[test]
fn systemd_unit_and_image_start_a_node_that_reports_readiness() {
    let setting = |key| UNIT.lines().find_map(|line| line.strip_prefix(key)).expect("a setting");
    let instruction = |key| -> Vec<String> {
        let list = DOCKERFILE.lines().find_map(|line| line.strip_prefix(key));
        serde_json::from_str(list.expect("an instruction")).expect("a JSON list")
    };
    let command = setting("ExecStart=");
    assert_eq!([instruction("ENTRYPOINT "), instruction("CMD ")].concat().join(" "), command);
    assert_eq!(setting("Type="), "notify");

    let Some(lan) = Lan::new(1) else { return };
    let home = relocate(&lan, 0, setting("Environment=HOME="));
    fs::create_dir_all(&home).expect("the state directory");
    let path = lan.home(0).join("notify").display().to_string();
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let command = relocate(&lan, 0, command);
    let arguments: Vec<&str> = command.split(' ').skip(1).collect();
    let _node = lan.spawn(0, &arguments, &[("HOME", &home), ("NOTIFY_SOCKET", &path)]);
    until("the node reports readiness", || {
        let mut message = [0; 4096];
        let length = systemd.recv(&mut message).expect("a notification");
        String::from_utf8_lossy(&message[..length]).contains("READY=1").then_some(())
    });
    // The node has saved a context, so a command needs no flags.
    let (code, _out, err) = lan.quorate(0, &["kv", "put", "a", "b"], &[("HOME", &home)]);
    assert_eq!(code, Some(0), "{err}");
}
