//! The interpreter and the packages as blobs of their own. The probe stands in for the interpreter.

use std::fs::{self, File};
use std::path::Path;

use bytes::Bytes;
use quorate_cli::local::LocalClusterSpec;
use quorate_client::CallRequest;
use quorate_node::packages;
use quorate_node::source::{Bundle, Description, Source};
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::layers::Layers;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::problem::ProblemKind;
use quorate_types::rng::Rng;
use serde_json::json;
use tokio::task::block_in_place;

use super::{Version, await_kept, begin, deploy, version, wake};
use crate::blobs::{blob_file, data_dir, stored_blobs};
use crate::guests;
use crate::guests::wasi::Probe;
use crate::harness::{
    QUORATE, TIMEOUT, TestCluster, assert_mentions, client, cluster_spec, create_cluster_of,
    create_cluster_with_own_caches, quorate, start_all, until, worker, write_file,
};

/// A worker whose packages have the file `name`, and `noise` that does not compress.
struct Worker {
    manifest: Vec<u8>,
    interpreter: Vec<u8>,
    packages: Vec<u8>,
}

impl Worker {
    fn new(package: &str, handlers: &[&str]) -> Self {
        Self::sized(package, handlers, 0, 0)
    }

    fn sized(package: &str, handlers: &[&str], interpreter_bytes: u32, noise_bytes: usize) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut rng = Rng::new(7);
        let noise = (0..noise_bytes / 8).flat_map(|_word| rng.next_u64().to_le_bytes());
        write_file(folder.path(), "noise", &noise.collect::<Vec<u8>>());
        write_file(folder.path(), "name", package.as_bytes());
        let packages = packages::pack(folder.path()).expect("packed");

        // A custom section of zeros, which has an empty name. Its length takes five bytes of LEB128.
        let length = interpreter_bytes + 1;
        let mut interpreter = Probe::Agent.bytes();
        interpreter.push(0);
        interpreter.extend([0, 7, 14, 21].map(|shift| (length >> shift).to_le_bytes()[0] | 0x80));
        interpreter.push(0);
        interpreter.extend(vec![0; length as usize]);

        let mut worker = Self { manifest: Vec::new(), interpreter, packages };
        worker.edit("worker.py", handlers);
        worker
    }

    fn layers(&self) -> Layers {
        Layers {
            interpreter: Digest::of(&self.interpreter),
            packages: Some(self.packages_digest()),
        }
    }

    fn packages_digest(&self) -> Digest {
        Digest::of(&self.packages)
    }

    fn edit(&mut self, entry: &str, handlers: &[&str]) {
        let description = Description {
            name: "app".to_owned(),
            entry: entry.to_owned(),
            capabilities: handlers.iter().map(|name| (*name).to_owned()).collect(),
            ..Description::default()
        };
        let layers = self.layers().encode();
        self.manifest = Source { interpreter: &layers, description, archive: &[0; 1024] }.encode();
    }

    fn bundle(&self) -> Bundle<'_> {
        let Self { manifest, interpreter, packages } = self;
        Bundle { manifest, interpreter, packages: Some(packages) }
    }

    fn write(&self, cluster: &TestCluster) -> Version {
        let name = Digest::of(&self.manifest).short();
        let file = write_file(cluster.dir(), &format!("{name}.wasm"), &self.bundle().encode());
        Version { file, name }
    }
}

/// The name in the packages of the version that serves a capability.
async fn package_of(cluster: &TestCluster, capability: &str) -> Bytes {
    let call =
        CallRequest { deadline: TIMEOUT, ..CallRequest::new(capability, "open /quorate/name") };
    cluster.connect().call(&call).await.expect("a reply").body
}

fn bytes_in(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return fs::metadata(path).expect("a file").len() };
    entries.map(|entry| bytes_in(&entry.expect("an entry").path())).sum()
}

fn app(namespace: &str) -> DeploymentName {
    DeploymentName::new(namespace, "app")
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_stay_with_every_stored_version_through_a_restore() {
    let mut cluster = TestCluster::of(1).await;
    let data = data_dir(&cluster, 0);
    let workers = [
        Worker::new("kept", &["flow", "old"]),
        Worker::new("unused", &["flow"]),
        Worker::new("previous", &["flow"]),
        Worker::new("current", &["flow"]),
    ];
    let stored = || workers.each_ref().map(|it| blob_file(&data, it.packages_digest()).exists());
    let [kept, later @ ..] = workers.each_ref().map(|worker| worker.write(&cluster));

    deploy(&cluster, &kept);
    let run = begin(&cluster, &kept).await;
    run.suspend(&cluster).await;
    later.iter().for_each(|version| deploy(&cluster, version));
    await_kept(&cluster, &[&kept]).await;
    cluster.run("cluster compact");
    assert_eq!(stored(), [true, false, true, true]);

    let dir = cluster.dir().display().to_string();
    cluster.run(&format!("cluster backup {dir}/backup"));
    cluster.stop(TIMEOUT);
    fs::remove_dir_all(&data).expect("removed");
    cluster.run(&format!("cluster restore {dir}/backup -f {dir}/node-1/node.toml"));
    assert_eq!(stored(), [true, false, true, true]);

    start_all(&mut cluster).await;
    assert_eq!(package_of(&cluster, "flow").await, "current");
    assert_eq!(package_of(&cluster, "old").await, "kept");
    wake(&cluster, run.task).await.report(&cluster, "complete", json!({})).await;
    cluster.run("agent rollback app");
    assert_eq!(package_of(&cluster, "flow").await, "previous");
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_go_with_their_last_user() {
    let cluster = TestCluster::of(1).await;
    let data = data_dir(&cluster, 0);
    let workers = [Worker::new("previous", &["flow"]), Worker::new("current", &["flow"])];
    let stored = || workers.each_ref().map(|it| blob_file(&data, it.packages_digest()).exists());

    workers.iter().for_each(|worker| deploy(&cluster, &worker.write(&cluster)));
    assert_eq!(stored(), [true; 2]);

    cluster.run("agent undeploy app");
    cluster.run("cluster compact");
    assert_eq!(stored(), [false; 2]);
    assert!(!blob_file(&data, workers[0].layers().interpreter).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_node_fetches_the_layers_and_an_empty_server_gets_copies() {
    let mut cluster = TestCluster::with_workers(3, &[worker(&[], Vec::new())]).await;
    let [deployed, applied] = ["deployed", "applied"].map(|name| Worker::new(name, &["flow"]));

    cluster.run(&format!("agent deploy {} --on role=worker", deployed.write(&cluster).file));
    assert_eq!(package_of(&cluster, "flow").await, "deployed");
    cluster.run(&format!("agent apply {}", applied.write(&cluster).file));
    assert_eq!(package_of(&cluster, "flow").await, "applied");

    // Now only the plugin's slot has this version. No server runs it, so only a keeper fetches it.
    cluster.run("agent undeploy app");
    let data = data_dir(&cluster, 0);
    cluster.kill_node(0).expect("killed");
    fs::remove_dir_all(data.join("blobs")).expect("removed");
    cluster.start_node(0).expect("started");

    let has_layers = || applied.layers().digests().all(|it| blob_file(&data, it).exists());
    until("copies of the layers", || has_layers().then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn edit_stores_kilobytes_in_the_data_a_backup_and_an_export() {
    let cluster = TestCluster::of(1).await;
    let dir = cluster.dir().display().to_string();
    let mut worker = Worker::sized("one", &["flow"], 1 << 20, 1 << 20);

    let [before, after] = ["first", "second"].map(|round| {
        for number in 0..3 {
            worker.edit(&format!("{round}{number}.py"), &["flow"]);
            cluster.run(&format!("agent deploy {} --name {round}", worker.write(&cluster).file));
        }
        cluster.run(&format!("cluster backup {dir}/{round}.backup"));
        cluster.run(&format!("export {dir}/{round}"));
        ["node-1/data/blobs", &format!("{round}.backup"), round]
            .map(|it| bytes_in(&cluster.path(it)))
    });
    for (before, after) in before.into_iter().zip(after) {
        assert!(before > 2 << 20 && after < before + 100_000, "{before} and then {after}");
    }

    cluster.exits(&format!("apply -f {dir}/second"), 0, &["nothing to change"]);
    let other = TestCluster::of(1).await;
    other.run(&format!("apply -f {dir}/second"));
    assert_eq!(package_of(&other, "flow").await, "one");
    assert!(stored_blobs(&data_dir(&other, 0)).contains(&Digest::of(&worker.manifest)));
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_larger_than_a_blob_deploys() {
    let cluster = TestCluster::of(1).await;
    let file = Worker::sized("large", &["flow"], 62 << 20, 3 << 20).write(&cluster).file;
    assert!(bytes_in(file.as_ref()) > BLOB_BYTES_MAX);

    cluster.run(&format!("agent deploy {file}"));
    assert_eq!(package_of(&cluster, "flow").await, "large");
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_file_deploys_through_the_api_and_a_lone_manifest_does_not() {
    let cluster = TestCluster::of(1).await;
    let worker = Worker::new("whole", &["flow"]);
    let put_and_deploy = async |component: Vec<u8>| {
        let digest = cluster.client.put_blob(component.into()).await.expect("stored").sha256;
        cluster.client.deploy(&app("default"), digest, &DeploymentSpec::default()).await
    };

    put_and_deploy(worker.bundle().encode()).await.expect("deployed");
    assert_eq!(package_of(&cluster, "flow").await, "whole");

    // The node has these layers loaded, but no other node could fetch them.
    let error = put_and_deploy(worker.manifest.clone()).await.expect_err("refused");
    assert_mentions(&error.to_string(), &[&format!("layer {}", worker.layers().interpreter)]);

    cluster.run(&format!("export {}", cluster.path("out").display()));
    let exported = fs::read(cluster.path("out/setup-files/components/app.wasm")).expect("a file");
    assert_eq!(exported, worker.manifest);
}

#[tokio::test(flavor = "multi_thread")]
async fn team_cannot_gain_a_layer_by_naming_it() {
    let cluster = TestCluster::of(1).await;
    let [owner, other] = ["a", "b"].map(|namespace| {
        let created =
            cluster.run(&format!("token create {namespace} --role operator -n {namespace}"));
        created.lines().next().expect("a secret").to_owned()
    });
    let worker = Worker::new("private", &["flow"]);
    let deploy_as = |token: &str, namespace: &str| {
        let line = format!("agent deploy {} -n {namespace}", worker.write(&cluster).file);
        let (code, output) = block_in_place(|| quorate(&line, &cluster.urls(), token));
        assert_eq!(code, Some(0), "{output}");
    };
    deploy_as(&owner, "a");

    let of_other = client(cluster.urls(), &other);
    of_other.put_blob(worker.interpreter.clone().into()).await.expect("stored");
    let manifest = of_other.put_blob(worker.manifest.clone().into()).await.expect("stored").sha256;
    let refused = of_other.deploy(&app("b"), manifest, &DeploymentSpec::default()).await;
    assert_eq!(refused.expect_err("refused").kind(), Some(ProblemKind::NotFound));
    assert!(!of_other.has_blob(worker.packages_digest()).await.expect("an answer"));

    // A file that claims to contain the layer must really do so.
    let claimed = Bundle { packages: Some(b"a guess"), ..worker.bundle() }.encode();
    let claimed = of_other.put_blob(claimed.into()).await.expect("stored").sha256;
    let refused = of_other.deploy(&app("b"), claimed, &DeploymentSpec::default()).await;
    assert_mentions(&refused.expect_err("refused").to_string(), &["not those that its manifest"]);

    deploy_as(&other, "b");
    assert!(of_other.has_blob(worker.packages_digest()).await.expect("an answer"));
}

#[tokio::test(flavor = "multi_thread")]
async fn signature_covers_the_layers_and_a_release_keeps_them() {
    let spec = |dir: &Path| LocalClusterSpec { signed: true, ..cluster_spec(dir, 1) };
    let mut cluster = TestCluster::launch(|dir| create_cluster_of(QUORATE, &spec(dir))).await;
    let dir = cluster.dir().display().to_string();
    let worker = Worker::new("signed", &["flow"]);
    let file = worker.write(&cluster).file;
    cluster.exits(&format!("agent deploy {file}"), 5, &["is not signed"]);

    let output = cluster.run(&format!("plugin sign {file} --version 1.0.0 --key {dir}/key"));
    let trust = output.lines().find_map(|line| line.strip_prefix("next (once): quorate "));
    cluster.run(trust.expect("the command that trusts the key"));
    cluster.exits(&format!("plugin inspect {file}"), 0, &["app@1.0.0"]);
    cluster.exits(&format!("plugin check {file}"), 0, &["an agent, `app`"]);

    let signed = fs::read(&file).expect("readable");
    let bundle = Bundle::read(&signed).expect("valid").expect("a bundle");
    let other = Worker::new("swapped", &["flow"]);
    let swapped = Bundle { packages: Some(&other.packages), ..bundle }.encode();
    let swapped_file = write_file(cluster.dir(), "swapped.wasm", &swapped);
    cluster.exits(&format!("plugin inspect {swapped_file}"), 7, &["not those that its manifest"]);

    let mut renamed = bundle.manifest.to_vec();
    let layers = other.layers().encode();
    renamed[..layers.len()].copy_from_slice(&layers);
    cluster.client.put_blob(other.packages.into()).await.expect("stored");
    for (forged, reason) in [(swapped, "is not signed"), (renamed, "changed after it was signed")] {
        let digest = cluster.client.put_blob(forged.into()).await.expect("stored").sha256;
        let refused =
            cluster.client.deploy(&app("default"), digest, &DeploymentSpec::default()).await;
        assert_mentions(&refused.expect_err("refused").to_string(), &[reason]);
    }

    // A backup has only the blobs that records refer to.
    cluster.run(&format!("plugin push {file}"));
    cluster.run(&format!("cluster backup {dir}/backup"));
    cluster.stop(TIMEOUT);
    fs::remove_dir_all(data_dir(&cluster, 0)).expect("removed");
    cluster.run(&format!("cluster restore {dir}/backup -f {dir}/node-1/node.toml"));
    start_all(&mut cluster).await;

    // A team may read a release before it has deployed it.
    let created = cluster.run("token create team --role operator -n team");
    let team = client(cluster.urls(), created.lines().next().expect("a secret"));
    assert!(team.has_blob(worker.packages_digest()).await.expect("an answer"));

    cluster.run(&format!("plugin pull app@1.0.0 --to {dir}/pulled.wasm"));
    assert!(fs::read(cluster.path("pulled.wasm")).expect("readable") == signed);
    cluster.run("agent deploy app@1.0.0");
    assert_eq!(package_of(&cluster, "flow").await, "signed");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn deploys_go_on_while_another_teams_compilation_runs() {
    let create =
        |dir: &Path| create_cluster_with_own_caches(QUORATE.as_ref(), &cluster_spec(dir, 1));
    let cluster = TestCluster::launch(create).await;
    let [compiled, new] = ['a', 'b'].map(|letter| version(&cluster, letter, &["flow"]));
    deploy(&cluster, &compiled);

    // A node waits for a lock in its cache before it compiles. The name of an entry shows the engine.
    let cache = data_dir(&cluster, 0).join("compiled").canonicalize().expect("a cache");
    let component = fs::read(&compiled.file).expect("readable");
    let known = Digest::of(Source::read(&component).expect("valid").expect("source").interpreter);
    let mut entries = fs::read_dir(&cache).expect("a cache").flatten();
    let engine = entries.find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some(name.strip_prefix(&known.to_string())?.strip_suffix(".cwasm")?.to_owned())
    });

    let slow = guests::agent(&[], "(call $internal)");
    let lock_path = cache.join(format!("{}{}.new", Digest::of(&slow), engine.expect("an entry")));
    let lock = File::create(&lock_path).expect("created");
    lock.lock().expect("locked");

    let digest = cluster.client.put_blob(slow.into()).await.expect("stored").sha256;
    let client = cluster.connect();
    let waiting =
        tokio::spawn(async move { client.deploy(&app("slow"), digest, &Default::default()).await });
    let descriptors = format!("/proc/{}/fd", cluster.pid(0).expect("running"));
    until("the compilation", || {
        let mut open = fs::read_dir(&descriptors).ok()?.flatten();
        open.any(|it| fs::read_link(it.path()).is_ok_and(|to| to == lock_path)).then_some(())
    });

    cluster.run(&format!("agent deploy {} -n other", compiled.file));
    cluster.run(&format!("agent deploy {} -n other", new.file));
    assert!(!waiting.is_finished());

    drop(lock);
    waiting.await.expect("no panic").expect("deployed");
}
