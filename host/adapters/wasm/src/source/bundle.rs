//! A manifest and its layers in one file.

use quorate_types::Digest;
use quorate_types::layers::Layers;

use super::{push_section, sections};
use crate::error::AdmitError;

pub(super) const PACKAGES: &str = "quorate:packed";
pub(super) const MANIFEST: &str = "quorate:manifest";

/// The three blobs of a worker from source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bundle<'a> {
    /// The manifest, with its signature if it has one.
    pub manifest: &'a [u8],
    /// The interpreter.
    pub interpreter: &'a [u8],
    /// The packages, if the manifest names any.
    pub packages: Option<&'a [u8]>,
}

impl<'a> Bundle<'a> {
    /// Splits a file, and verifies its layers against its manifest. Returns `None` for any other
    /// component.
    pub fn read(file: &'a [u8]) -> Result<Option<Self>, AdmitError> {
        let mut sections = sections(file).unwrap_or_default();
        let Some(manifest) = sections.pop_if(|it| it.name == Some(MANIFEST)) else {
            return Ok(None);
        };
        let packages = sections.pop_if(|it| it.name == Some(PACKAGES));

        let bundle = Self {
            manifest: manifest.data,
            interpreter: &file[..packages.as_ref().unwrap_or(&manifest).start],
            packages: packages.map(|section| section.data),
        };
        let found = Layers {
            interpreter: Digest::of(bundle.interpreter),
            packages: bundle.packages.map(Digest::of),
        };
        if Layers::of(bundle.manifest) != Some(found) {
            return Err(AdmitError::LayersDiffer);
        }
        Ok(Some(bundle))
    }

    /// Joins the blobs into one file.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = self.interpreter.to_vec();
        if let Some(packages) = self.packages {
            push_section(&mut file, PACKAGES, &[packages]);
        }
        push_section(&mut file, MANIFEST, &[self.manifest]);
        file
    }
}

/// Returns the part of a component that carries its signature: the manifest of a bundle whose layers
/// are the ones that it names, or else the whole.
pub fn signed_part(component: &[u8]) -> &[u8] {
    Bundle::read(component).ok().flatten().map_or(component, |bundle| bundle.manifest)
}

#[cfg(test)]
mod tests {
    use quorate_types::layers::COMPONENT_HEADER;

    use super::*;
    use crate::source::{Description, Source};

    const INTERPRETER: &[u8] = b"\0asm\x0d\0\x01\0\0\x02\x01i";

    fn manifest(packages: Option<&[u8]>) -> Vec<u8> {
        let layers =
            Layers { interpreter: Digest::of(INTERPRETER), packages: packages.map(Digest::of) };
        let description = Description { name: "app".to_owned(), ..Description::default() };
        Source { interpreter: &layers.encode(), description, archive: &[0; 1024] }.encode()
    }

    #[test]
    fn manifest_and_bundle_are_valid_components_with_the_same_source() {
        for packages in [None, Some(&b"packed"[..])] {
            let manifest = manifest(packages);
            let bundle = Bundle { manifest: &manifest, interpreter: INTERPRETER, packages };
            let file = bundle.encode();

            assert_eq!(Bundle::read(&file).unwrap(), Some(bundle));
            assert_eq!(Bundle::read(&manifest).unwrap(), None);
            assert_eq!(Layers::of(&file), None, "a bundle needs no other blob");
            assert_eq!(Layers::named_by(&manifest).nth(1), packages.map(Digest::of));

            for component in [&manifest, &file] {
                let mut sections = wasmparser::Parser::new(0).parse_all(component);
                assert!(sections.all(|section| section.is_ok()));
                assert_eq!(Source::read(component).unwrap().unwrap().description.name, "app");
                assert_eq!(signed_part(component), manifest);
            }
        }
    }

    #[test]
    fn signature_covers_no_layer_that_the_manifest_does_not_name() {
        let manifest = manifest(Some(b"packed"));
        let good =
            Bundle { manifest: &manifest, interpreter: INTERPRETER, packages: Some(b"packed") };

        for bad in [
            Bundle { interpreter: COMPONENT_HEADER, ..good },
            Bundle { packages: Some(b"swapped"), ..good },
            Bundle { packages: None, ..good },
            Bundle { manifest: INTERPRETER, ..good },
        ] {
            let file = bad.encode();
            assert!(matches!(Source::read(&file), Err(AdmitError::LayersDiffer)));
            assert_eq!(signed_part(&file), file);
        }
    }
}
