//! Mounts and `/tmp`, in every shape of agent.

use std::fs;
use std::sync::Arc;

use quorate_types::Digest;
use quorate_types::deployment::{DeploymentSpec, Mount};
use quorate_wasm::files::{AgentFiles, FileStore, archive};
use quorate_wasm::{AgentSettings, Grant, Grants};
use tempfile::TempDir;

use crate::guests::wasi::Probe;
use crate::wasi::{Guest, SHAPES};

struct Fixture {
    dir: TempDir,
    store: Arc<FileStore>,
}

impl Fixture {
    fn new(node_mib: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("source/sub")).unwrap();
        fs::write(dir.path().join("source/sub/a"), "one").unwrap();
        fs::write(dir.path().join("secret"), "of the node").unwrap();
        Self { store: FileStore::new(dir.path().join("files"), node_mib << 20), dir }
    }

    fn settings(&self, writable: bool, tmp_mib: u64) -> Arc<AgentSettings> {
        let archive = archive::pack(&self.dir.path().join("source")).unwrap();
        let digest = Digest::of(&archive);
        let mut spec = DeploymentSpec::default();
        spec.mounts.insert("/data".to_owned(), Mount::new(digest, writable));
        spec.tmp_bytes = Some(tmp_mib << 20);

        let unpacked = [(digest, self.store.unpack(digest, &archive).unwrap())].into();
        AgentSettings::of(&spec).with_files(AgentFiles::new(&self.store, &spec, &unpacked)).into()
    }

    fn guest(&self, probe: Probe, tmp_mib: u64) -> Guest {
        Guest::start(probe, Grants::ALL).with(self.settings(false, tmp_mib))
    }
}

#[tokio::test]
async fn mount_is_read_only_and_cannot_be_left() {
    let fixture = Fixture::new(64);
    for probe in SHAPES {
        let mut guest = fixture.guest(probe, 1);
        assert_eq!(guest.answer("file list /data").await, "sub");
        assert_eq!(guest.answer("file list /").await, "data,tmp");

        // Only a program's error includes the console's reasons.
        let cause = |reason| if probe == Probe::Agent { "PermissionDenied" } else { reason };
        for input in ["file append /data/sub/a", "file append /data/b", "file remove /data/sub/a"] {
            guest.fails(input, cause("the mount is read-only")).await;
        }
        for input in ["open /data/../../secret", "file link ../../../secret"] {
            guest.fails(input, cause("leaves its directory")).await;
        }
        assert_eq!(guest.answer("open /data/sub/a").await, "one");
    }
}

#[test]
fn written_files_are_private_and_go_with_their_instance() {
    let fixture = Fixture::new(64);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        for (writable, input, first) in
            [(false, "file append /tmp/a", "+"), (true, "file append /data/sub/a", "one+")]
        {
            let settings = fixture.settings(writable, 1);
            for probe in SHAPES {
                let mut guest = Guest::start(probe, Grants::ALL).with(Arc::clone(&settings));
                assert_eq!(guest.answer("file list /tmp").await, "");
                assert_eq!(guest.answer(input).await, first);
                assert_eq!(guest.answer(input).await != first, probe == Probe::Agent);
            }
        }
    });

    // Waits for the removals.
    drop(runtime);
    assert_eq!(fs::read_dir(fixture.dir.path().join("files")).unwrap().count(), 0);
}

#[tokio::test]
async fn tmp_needs_its_grant_and_a_size() {
    let fixture = Fixture::new(64);
    let others = Grant::ALL.into_iter().filter(|grant| *grant != Grant::Files).collect();
    for (grants, tmp_mib) in [(others, 1), (Grants::ALL, 0)] {
        let mut guest = Guest::start(Probe::Module, grants).with(fixture.settings(false, tmp_mib));
        guest.fails("file append /tmp/a", "read-only").await;
        assert_eq!(guest.answer("open /data/sub/a").await, "one");
    }
}

#[tokio::test]
async fn quota_holds_however_the_space_is_taken() {
    let fixture = Fixture::new(256);
    for probe in [Probe::Module, Probe::Command] {
        let mut small = fixture.guest(probe, 1);
        let mut large = fixture.guest(probe, 64);
        for input in ["file fill /tmp/a", "file scatter /tmp/a", "file hide /tmp/a"] {
            small.fails(input, "/tmp is full: an instance may write 1024 KiB").await;
            assert_eq!(large.answer(input).await, "done");
        }
        assert_eq!(small.answer("file churn /tmp/a").await, "done", "removing frees space");

        large.fails("file create /tmp/a", "may create 4096 files").await;
        large.fails("file hold /data/sub/a", " open").await;
    }

    Fixture::new(1).guest(Probe::Module, 64).fails("file fill /tmp/a", "`files_mib`").await;
}

#[tokio::test]
async fn lasting_instance_leaves_space_for_later_work_and_other_agents() {
    let fixture = Fixture::new(4);
    let mut filler = fixture.guest(Probe::Agent, 1);
    filler.fails("file fill /tmp/a", "").await;
    assert_eq!(filler.answer("file list /tmp").await, "");

    let mut idle = [(); 6].map(|()| fixture.guest(Probe::Agent, 1));
    for guest in &mut idle {
        assert_eq!(guest.answer("file churn /tmp/a").await, "done");
        assert_eq!(guest.answer("file list /tmp").await, "");
        assert_eq!(guest.instance.instantiations(), 1);
    }
}
