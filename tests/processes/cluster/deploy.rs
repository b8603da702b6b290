//! Runs the commands and environments of the files in `host/deploy`, in network namespaces, and the
//! procedures of `docs/operate/deployment.md` that use them. The tests stand in for kubectl,
//! systemctl and docker.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;

use serde_json::Value;

use crate::harness::{TIMEOUT, until};
use crate::lan::{Lan, Process};
use crate::manual::{DEPLOYMENT, Host, relocate};

const MANIFEST: &str = include_str!("../../../host/deploy/kubernetes.yaml");
const UNIT: &str = include_str!("../../../host/deploy/quorate.service");
const DOCKERFILE: &str = include_str!("../../../host/deploy/Dockerfile");

const PODS: [usize; 3] = [0, 1, 2];
const CLIENT: usize = 3;
const NAMESPACE: &str = "prod";

/// Returns the lines that are nested under `key` in the manifest, without indentation or comments.
fn block(key: &str) -> Vec<&'static str> {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut lines = MANIFEST.lines().skip_while(|line| line.trim() != key);
    let outer = indentation(lines.next().expect("the key is in the manifest"));
    let nested = lines.take_while(|line| indentation(line) > outer).map(str::trim);
    nested.filter(|line| !line.starts_with('#')).collect()
}

fn image_home() -> &'static str {
    DOCKERFILE.lines().find_map(|line| line.strip_prefix("ENV HOME=")).expect("a home")
}

/// A shell in a host's container, in which `exec` of kubectl and docker runs the rest of the line.
fn container(lan: &Lan, host: usize) -> Host<'_> {
    let shell = Host::new(lan, host);
    shell.define(&format!("export HOME={0}; mkdir -p {0}", image_home()));
    shell.define(r#"kubectl() { [ "$1 $3" = "exec --" ]; shift 3; "$@"; }"#);
    shell.define(r#"docker() { [ "$1" = exec ]; shift 2; "$@"; }"#);
    shell
}

/// Starts a pod's container as the kubelet would: mounts its volumes, resolves its environment, and
/// expands `$(NAME)` in later variables and in the arguments.
fn start_pod(lan: &Lan, pod: usize, secret_text: &str) -> Process {
    for mount in block("volumeMounts:").iter().filter_map(|line| line.strip_prefix("mountPath: ")) {
        fs::create_dir_all(relocate(lan, pod, mount)).expect("a folder");
    }
    let secret = relocate(lan, pod, "/etc/quorate/secret");
    let volumes = block("volumes:");
    let mode = volumes.iter().find_map(|line| line.strip_prefix("defaultMode: "));
    let mode = fs::Permissions::from_mode(mode.expect("a mode").parse().expect("a number"));
    if !fs::exists(&secret).expect("readable") {
        fs::write(&secret, secret_text).expect("written");
        fs::set_permissions(&secret, mode).expect("our file");
    }

    let expand = |text: &str, variables: &[(&str, String)]| {
        let set = |text: String, (name, value): &(&str, String)| {
            text.replace(&format!("$({name})"), value)
        };
        relocate(lan, pod, &variables.iter().fold(text.trim_matches('"').to_owned(), set))
    };
    let mut variables = vec![("HOME", relocate(lan, pod, image_home()))];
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

/// The DNS names of a service or a pod, from the shortest to the fully qualified one.
fn dns_names(name: &str) -> Vec<String> {
    let domains = ["", ".svc", ".svc.cluster.local"];
    let qualified = domains.map(|domain| format!("{name}.{NAMESPACE}{domain}"));
    [name.to_owned()].into_iter().chain(qualified).collect()
}

/// Checks each pod's certificate and host check with every name that leads to the pod. `client` has
/// the cluster's `ca.pem`.
fn assert_names_accepted(lan: &Lan, client: &Host<'_>, token: &str) {
    for pod in PODS {
        let curl = format!(
            "curl --silent --show-error --cacert ca.pem --connect-to ::{}: \
             --header 'Authorization: Bearer {token}' --write-out '%{{http_code}} '",
            lan.address(pod)
        );
        let get = |name: &str| format!(" --output /dev/null https://{name}:7400/v1/whoami");
        let own = format!("quorate-{pod}.quorate");
        let mut names = ["quorate-api", "quorate", &own].map(dns_names).concat();
        names.push(format!("{own}.{NAMESPACE}.svc.cluster.local."));
        let requests: String = names.iter().map(|name| get(name)).collect();
        let expected = vec!["200"; names.len()].join(" ");
        assert_eq!(client.run(&format!("{curl}{requests}")), expected, "{names:?}");

        let foreign = get("quorate-api.other.svc.cluster.local");
        // curl exits with 60 if it rejects the certificate.
        assert_eq!(client.try_run(&format!("{curl}{foreign}")).expect_err("rejected").0, Some(60));
        assert_eq!(client.run(&format!("{curl} --insecure{foreign}")), "403");
    }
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
#[ignore = "soak suite: processes"]
fn stateful_set_forms_a_cluster_and_survives_rescheduling_and_a_lost_volume() {
    let Some(lan) = Lan::new(4) else { return };
    for name in ["quorate", "quorate-api"].map(dns_names).concat() {
        lan.set_records(&name, &PODS);
    }
    for pod in PODS {
        for name in dns_names(&format!("quorate-{pod}.quorate")) {
            lan.set_records(&name, &[pod]);
        }
    }

    let (mut steps, admin) = (DEPLOYMENT.steps("Kubernetes"), Host::new(&lan, CLIENT));
    admin.define(r#"kubectl() { printf %s "${5#--from-literal=secret=}"; }"#);
    let secret = admin.run(&steps.take("kubectl create secret generic quorate"));
    steps.skip("kubectl apply -f host/deploy/kubernetes.yaml", "`start_pod` reads the manifest");
    let start_pod = |pod| start_pod(&lan, pod, &secret);

    // A pod that starts before the first one is alive, but waits.
    let early = start_pod(2);
    until("the pod is alive", || probe(&lan, 2, "livenessProbe:").then_some(()));
    assert!(!probe(&lan, 2, "readinessProbe:"), "{}", early.log());
    let others = [0, 1].map(start_pod);
    wait_until_formed(&lan);
    assert!(client(&lan, "kv put app/config hello").is_some());
    let first = container(&lan, 0);
    first.run(&steps.take("quorate-0 -- quorate cluster status"));
    let token = first.run(&steps.take("quorate-0 -- quorate token create"));
    first.run(&steps.take("> ca.pem"));
    first.copy("ca.pem", &admin, "ca.pem");
    let url = format!("https://quorate-api.{NAMESPACE}.svc:7400");
    admin.run(&format!("quorate task submit -c echo --url {url} --token {token} --ca-cert ca.pem"));
    assert_names_accepted(&lan, &admin, &token);

    // The last pod is not ready, and still serves gossip keys and calls to its own agent.
    first.run("quorate agent deploy dev-echo --every-node");
    container(&lan, 2).await_json("quorate agent ls", |listed| {
        listed["agents"].as_array().is_some_and(|agents| agents.len() == PODS.len())
    });
    drop(others);
    until("the pod is not ready", || (!probe(&lan, 2, "readinessProbe:")).then_some(()));
    let mut unready = DEPLOYMENT.steps("Reach pods that are not ready");
    admin.define(&format!("export QUORATE_TOKEN={token} QUORATE_CA_CERT=ca.pem"));
    admin.define(&unready.take("export QUORATE_URL"));
    admin.run(&unready.take("gossip put"));
    assert_eq!(admin.run(&unready.take("call echo")), "hello");
    let headless = format!("https://quorate.{NAMESPACE}.svc:7400");
    assert_eq!(admin.run(&format!("quorate gossip get status/web --url {headless}")), "degraded");

    // Rescheduled pods keep their volumes and names, and get new addresses.
    drop(early);
    lan.renumber();
    let pods = PODS.map(start_pod);
    wait_until_formed(&lan);

    // The pod that may create a cluster loses its volume while the others are down, and waits.
    drop(pods);
    first.run("rm -r /var/lib/quorate");
    fs::remove_file(lan.home(0).join("output.log")).expect("written");
    let mut refused = start_pod(0);
    let config = relocate(&lan, 0, "/var/lib/quorate/node/node.toml");
    until("the pod waits", || {
        assert!(!fs::exists(&config).expect("readable"), "the pod has created a second cluster");
        refused.log().contains("waiting to join the cluster").then_some(())
    });

    // Once they are back, it is refused until the command has run.
    let _others = [1, 2].map(start_pod);
    assert_eq!(until("the pod exits", || refused.exit_status()).code(), Some(5));
    assert!(refused.log().contains("`quorate cluster member remove 1`"));
    let second = container(&lan, 1);
    second.await_json("quorate member ls", |listed| listed["members"][0]["status"] == "down");
    second.run(&DEPLOYMENT.steps("Replace a lost volume").take("quorate-1 -- quorate cluster"));
    let _replacement = start_pod(0);
    second.await_voters(&[2, 3, 4]);
    wait_until_formed(&lan);
    assert_eq!(client(&lan, "kv get app/config").as_deref().map(str::trim), Some("hello"));
}

/// The default of `node.drain_timeout_s`.
const DRAIN_S: u32 = 600;
/// The time that a node needs to exit after its drain.
const EXIT_S: u32 = 30;

fn seconds(text: &str) -> u32 {
    text.parse().expect("seconds")
}

#[test]
fn pre_stop_hook_exists_in_the_image_and_leaves_time_to_shut_down() {
    let command = block("preStop:").into_iter().find_map(|line| line.strip_prefix("command: "));
    let [program, delay]: [String; 2] =
        serde_json::from_str(command.expect("a command")).expect("a program and its argument");
    // Every Debian image has coreutils, which is an essential package.
    let base = DOCKERFILE.lines().rfind(|line| line.starts_with("FROM ")).expect("a base image");
    assert!(base.starts_with("FROM debian:"), "{base}");
    assert_eq!(program, "/bin/sleep");

    let key = "terminationGracePeriodSeconds: ";
    let grace = MANIFEST.lines().find_map(|line| line.trim().strip_prefix(key)).expect("a period");
    let [delay, grace] = [&*delay, grace].map(seconds);

    // The hook counts against the grace period.
    assert!(delay > 0, "a hook of {delay} s");
    assert!(grace >= delay + DRAIN_S + EXIT_S, "a grace period of {grace} s");
    assert!(!MANIFEST.contains("DRAIN_TIMEOUT"), "the manifest keeps the default drain");
}

#[test]
fn systemd_unit_leaves_time_to_drain() {
    let stop = UNIT.lines().find_map(|line| line.strip_prefix("TimeoutStopSec="));
    let stop = seconds(stop.expect("a stop timeout"));

    assert!(stop >= DRAIN_S + EXIT_S, "a stop timeout of {stop} s");
    assert!(!UNIT.contains("DRAIN_TIMEOUT"), "the unit keeps the default drain");
}

#[test]
fn systemd_unit_starts_a_node_that_reports_readiness_and_reloads() {
    let setting = |key| UNIT.lines().find_map(|line| line.strip_prefix(key)).expect("a setting");
    let instruction = |key| -> Vec<String> {
        let list = DOCKERFILE.lines().find_map(|line| line.strip_prefix(key));
        serde_json::from_str(list.expect("an instruction")).expect("a JSON list")
    };
    let command = setting("ExecStart=");
    assert_eq!([instruction("ENTRYPOINT "), instruction("CMD ")].concat().join(" "), command);
    assert_eq!(setting("Type="), "notify");

    let Some(lan) = Lan::new(1) else { return };
    let (mut steps, admin) = (DEPLOYMENT.steps("systemd"), Host::new(&lan, 0));
    steps.skip("systemctl enable --now quorate", "the test runs the unit's command");
    let path = lan.home(0).join("notify").display().to_string();
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let (variables, command) = (setting("Environment="), command.trim_start_matches("/usr/bin/"));
    let mut node = admin.spawn(&format!("{variables} NOTIFY_SOCKET={path} {command}"));
    until("the node reports readiness", || {
        let mut message = [0; 4096];
        let length = systemd.recv(&mut message).expect("a notification");
        String::from_utf8_lossy(&message[..length]).contains("READY=1").then_some(())
    });

    admin.run(&format!("export MAINPID={}; {}", node.pid(), setting("ExecReload=")));
    node.await_output("the API's certificate was replaced");
    admin.define(r#"sudo() { "$@"; }"#);
    assert!(admin.run(&steps.take("cluster invite")).starts_with("qjoin1-"));
    node.stop();
}

#[test]
fn image_starts_a_node_that_another_container_joins() {
    let Some(lan) = Lan::new(2) else { return };
    let [first, second] = [0, 1].map(|host| {
        lan.set_records(&format!("node-{}.example.org", host + 1), &[host]);
        container(&lan, host)
    });
    let mut steps = DEPLOYMENT.steps("Containers");
    steps.skip("docker build -f host/deploy/Dockerfile", "it needs a container registry");
    let run = steps.take("docker run");
    let (_options, command) =
        run.split_once(":/var/lib/quorate ").expect("a volume, then the image");
    let _first = first.serve(command);
    let token = first.run(&steps.take("docker exec quorate"));
    let _second = second.serve(&format!("QUORATE_JOIN={token} {}", command.replace("-1", "-2")));
    assert!(second.run("quorate member ls").contains("node-2.example.org"));
}
