//! The start of a worker's manifest, which names the blobs of its interpreter and its packages.
//!
//! A manifest is a component with only custom sections. The first is `quorate:interpreter`, and the
//! second may be `quorate:packages`. Each holds a digest in hexadecimal. That makes the layers
//! attachments of the manifest, which servers copy, back up and collect with it.

use crate::Digest;

/// The magic number, the version and the layer of a component.
pub const COMPONENT_HEADER: &[u8] = b"\0asm\x0d\0\x01\0";

/// Each section up to its digest: the id 0, the section's length, and the name with its length.
const INTERPRETER: &[u8] = b"\0\x54\x13quorate:interpreter";
const PACKAGES: &[u8] = b"\0\x51\x10quorate:packages";
const DIGITS: usize = 64;

/// The blobs that a worker from source needs besides its manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layers {
    /// The component that runs the source.
    pub interpreter: Digest,
    /// The archive of the packages, if it has any.
    pub packages: Option<Digest>,
}

impl Layers {
    /// Returns the layers that a blob names, or `None` if it is not a manifest.
    pub fn of(blob: &[u8]) -> Option<Self> {
        let (interpreter, rest) = read_section(blob.strip_prefix(COMPONENT_HEADER)?, INTERPRETER)?;
        let packages = read_section(rest, PACKAGES).map(|(digest, _rest)| digest);
        Some(Self { interpreter, packages })
    }

    /// The digests that a blob names as its layers. Only a manifest has any.
    pub fn named_by(blob: &[u8]) -> impl Iterator<Item = Digest> + use<> {
        Self::of(blob).into_iter().flat_map(Self::digests)
    }

    /// Returns the start of a manifest with these layers.
    pub fn encode(self) -> Vec<u8> {
        let mut manifest = COMPONENT_HEADER.to_vec();
        for (section, digest) in [INTERPRETER, PACKAGES].into_iter().zip(self.digests()) {
            manifest.extend(section);
            manifest.extend(digest.to_string().as_bytes());
        }
        manifest
    }

    /// The interpreter, and then the packages.
    pub fn digests(self) -> impl Iterator<Item = Digest> {
        std::iter::once(self.interpreter).chain(self.packages)
    }
}

fn read_section<'a>(bytes: &'a [u8], section: &[u8]) -> Option<(Digest, &'a [u8])> {
    let (digits, rest) = bytes.strip_prefix(section)?.split_at_checked(DIGITS)?;
    Some((std::str::from_utf8(digits).ok()?.parse().ok()?, rest))
}
