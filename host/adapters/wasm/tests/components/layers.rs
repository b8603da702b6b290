//! The admission of a worker's manifest. The probe stands in for the interpreter.

use std::cell::RefCell;
use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::layers::Layers;
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::{Digest, Payload, RequestError};
use quorate_wasm::files::{AgentFiles, FileStore, packages};
use quorate_wasm::source::{Bundle, Description, Source};
use quorate_wasm::{AdmitError, AgentComponent, AgentHosts, AgentSettings, Grants, LayerStore};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::agents::work;
use crate::guests::wasi::Probe;
use crate::wasi::Guest;

struct Fixture {
    hosts: AgentHosts,
    files: Arc<FileStore>,
    interpreter: Bytes,
    packages: Bytes,
    fetched: RefCell<Vec<Digest>>,
    _dir: TempDir,
}

impl Fixture {
    fn new(files_bytes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("packages/lib")).unwrap();
        fs::write(dir.path().join("packages/lib/data"), "one").unwrap();

        Self {
            hosts: AgentHosts::for_slots(4, 1 << 30, crate::shared_cache().as_ref(), None).unwrap(),
            files: FileStore::new(dir.path().join("files"), files_bytes),
            interpreter: Probe::Agent.bytes().into(),
            packages: packages::pack(&dir.path().join("packages")).unwrap().into(),
            fetched: RefCell::default(),
            _dir: dir,
        }
    }

    fn layers(&self) -> Layers {
        Layers {
            interpreter: Digest::of(&self.interpreter),
            packages: Some(Digest::of(&self.packages)),
        }
    }

    fn admit(&self, component: &[u8]) -> Result<Arc<AgentComponent>, AdmitError> {
        let fetch = |digest| {
            self.fetched.borrow_mut().push(digest);
            let mut blobs = [&self.interpreter, &self.packages].into_iter();
            let found = blobs.find(|blob| Digest::of(blob) == digest);
            found.cloned().ok_or_else(|| RequestError::NotFound("the blob".to_owned()))
        };
        let store = LayerStore { fetch: &fetch, files: &self.files };
        self.hosts.admit_stored(component, Grants::ALL, "app", Some(store))
    }
}

fn manifest(layers: Layers, entry: &str) -> Vec<u8> {
    let description = Description {
        name: "app".to_owned(),
        entry: entry.to_owned(),
        capabilities: vec!["probe".to_owned()],
        ..Description::default()
    };
    Source { interpreter: &layers.encode(), description, archive: &[0; 1024] }.encode()
}

#[test]
fn edit_fetches_compiles_and_unpacks_nothing() {
    let fixture = Fixture::new(1 << 20);
    let layers = fixture.layers();
    let first = fixture.admit(&manifest(layers, "a.py")).unwrap();
    let compiles = fixture.hosts.compiles();
    assert_eq!(fixture.fetched.take(), Vec::from_iter(layers.digests()));

    let edited = manifest(layers, "b.py");
    let second = fixture.admit(&edited).unwrap();
    assert_eq!(second.digest(), Digest::of(&edited));
    assert_eq!(fixture.fetched.take(), []);
    assert_eq!(fixture.hosts.compiles(), compiles);

    // The layers go with their last user.
    drop((first, second));
    fixture.admit(&edited).unwrap();
    assert_eq!(fixture.fetched.take(), Vec::from_iter(layers.digests()));
}

#[tokio::test]
async fn packages_are_a_read_only_folder_in_both_forms() {
    let fixture = Fixture::new(1 << 20);
    let manifest = manifest(fixture.layers(), "a.py");
    let packages = Some(&fixture.packages[..]);
    let bundle = Bundle { manifest: &manifest, interpreter: &fixture.interpreter, packages };

    let spec = DeploymentSpec::default();
    for component in [bundle.encode(), manifest.clone()] {
        let files = AgentFiles::new(&fixture.files, &spec, &[].into());
        let Guest { mut instance, .. } =
            Guest::of(Probe::Agent, &fixture.admit(&component).unwrap())
                .with(AgentSettings::of(&spec).with_files(files));

        // The probe does not import the core.
        let (_cancel, wanted) = watch::channel(());
        let mut run = async |input| {
            let listener: Listener = Arc::new(|_update| Ok(()));
            let reader = (listener, ReadPosition::default());
            instance.run_old_library(work(input), reader, wanted.clone()).await
        };

        assert_eq!(run("open /quorate/lib/data").await, Ok(Payload::Inline("one".into())));
        let refusal = run("file append /quorate/lib/data").await.unwrap_err().to_string();
        assert!(refusal.contains("PermissionDenied"), "{refusal}");
    }
}

#[test]
fn absent_or_unusable_layer_is_named() {
    let fixture = Fixture::new(1 << 20);
    let layers = fixture.layers();
    let absent = Digest::of(b"absent");

    for (layers, reason) in [
        (Layers { interpreter: absent, ..layers }, &*format!("layer {absent}")),
        (Layers { packages: Some(absent), ..layers }, &*format!("layer {absent}")),
        (
            Layers { packages: Some(layers.interpreter), ..layers },
            "not a whole tar archive in gzip",
        ),
    ] {
        let error = fixture.admit(&manifest(layers, "a.py")).err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }

    let error = Fixture::new(4_096).admit(&manifest(layers, "a.py")).err().unwrap().to_string();
    assert!(error.contains("`files_mib`"), "{error}");
}
