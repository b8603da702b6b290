//! Fuzzes the tar archive of a mount. An accepted archive stays inside its folder, can be written
//! there, and has the same entries when that folder is packed again. Each input is also read as a
//! component with a worker's source, which holds such an archive.

#![no_main]

// Depending on the crate would take an instrumented build of wasmtime.
#[allow(dead_code, reason = "the node uses the rest")]
#[path = "../../host/adapters/wasm/src/files/archive.rs"]
mod archive;
mod corpus;
#[allow(dead_code, unused_imports, reason = "the node uses the rest")]
#[path = "../../host/adapters/wasm/src/source.rs"]
mod source;

// Stand-ins for the modules that those files import.
mod error {
    #[derive(Debug, thiserror::Error)]
    pub enum AdmitError {
        #[error("{what}; {expected}")]
        BadDescription { what: String, expected: String },
        #[error("the layers differ")]
        LayersDiffer,
    }
}
mod files {
    pub(crate) use crate::archive;
}
mod quota {
    pub const DEPTH_MAX: usize = 64;
}

use std::path::Component;

use libfuzzer_sys::fuzz_target;
use quorate_types::Digest;
use quorate_types::layers::Layers;
use tar::{Builder, EntryType, Header};

use self::archive::{Tree, pack};
use self::source::{Bundle, Description, Source};

const BLOCK_BYTES: usize = 512;

const COMPONENT_HEADER: &[u8] = b"\0asm\x0d\0\x01\0";
const CUSTOM_SECTION: &[u8] = b"\0\x02\x01s";
const MODULE_SECTION: &[u8] = b"\x01\0";

fn seed() {
    let kinds =
        [EntryType::Regular, EntryType::Directory, EntryType::Symlink, EntryType::GNUSparse];
    for kind in kinds {
        // The builder refuses a path that leaves the folder, except in an extension record.
        let long = "long/".repeat(30);
        for (path, extended) in [
            ("file", "renamed"),
            ("./folder/file", "a/../../b"),
            ("file", "/b"),
            (&long, "renamed"),
        ] {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(4);

            let mut builder = Builder::new(Vec::new());
            builder.append_data(&mut header, path, &b"data"[..]).expect("a valid path");
            builder.append_pax_extensions([("path", extended.as_bytes())]).expect("a valid record");
            builder.append_data(&mut header, "other", &b"data"[..]).expect("a valid path");
            corpus::seed(&builder.into_inner().expect("an archive"));
        }
    }
    seed_source();
}

fn seed_source() {
    let mut header = Header::new_gnu();
    header.set_size(4);
    let mut builder = Builder::new(Vec::new());
    builder.append_data(&mut header, "worker.py", &b"pass"[..]).expect("a valid path");
    let archive = builder.into_inner().expect("an archive");

    let description = Description {
        name: "app".to_owned(),
        entry: "worker.py".to_owned(),
        capabilities: vec!["chat".to_owned()],
        pausing: ["chat".to_owned()].into(),
        ..Description::default()
    };
    let interpreter = [COMPONENT_HEADER, MODULE_SECTION, CUSTOM_SECTION].concat();
    let layers = Layers { interpreter: Digest::of(&interpreter), packages: None }.encode();
    let manifest =
        Source { interpreter: &layers, description: description.clone(), archive: &archive }
            .encode();
    corpus::seed(
        &Bundle { manifest: &manifest, interpreter: &interpreter, packages: None }.encode(),
    );
    corpus::seed(&manifest);

    let component = Source { interpreter: &interpreter, description, archive: &archive }.encode();
    corpus::seed(&[&component[..], CUSTOM_SECTION].concat());
    corpus::seed(&component);
}

/// A node compiles only the interpreter, so no code may follow the source.
fn check_source(component: &[u8]) {
    let Ok(bundle) = Bundle::read(component) else { return };
    let component = bundle.map_or(component, |bundle| bundle.manifest);
    let Ok(Some(source)) = Source::of_manifest(component) else { return };
    assert!(component.starts_with(source.interpreter));
    assert!(!matches!(Source::of_manifest(source.interpreter), Ok(Some(_))), "a second source");
    assert!(Source::read(&[component, MODULE_SECTION].concat()).is_err(), "code after the source");

    for same in [source.encode(), [component, CUSTOM_SECTION].concat()] {
        let again = Source::read(&same).expect("a valid component").expect("its source");
        assert_eq!(again.interpreter, source.interpreter);
        assert_eq!(again.description, source.description);
        assert_eq!(again.archive, source.archive);
    }
}

/// Corrects the checksum of each header, so that mutations reach the code behind it.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for block in bytes.chunks_exact_mut(BLOCK_BYTES) {
        let mut header = Header::from_byte_slice(block).clone();
        if header.as_gnu().is_some() || header.as_ustar().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    bytes
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    check_source(bytes);

    let bytes = with_checksums(bytes);
    let Ok(tree) = Tree::read(&bytes) else { return };
    for (path, _is_dir) in tree.entries() {
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))), "{path:?}");
    }

    let folder = tempfile::tempdir().expect("a temporary folder");
    tree.write(folder.path()).expect("an accepted archive can be written");
    let packed = pack(folder.path()).expect("a mount can be packed");
    let again = Tree::read(&packed).expect("our own archive");
    assert!(again.entries().eq(tree.entries()) && again.lengths().eq(tree.lengths()));
});
