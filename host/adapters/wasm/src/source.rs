//! A worker from source, as the cluster stores it and as one file.
//!
//! The cluster stores three blobs: the interpreter, the packages (see [`crate::files::packages`]) and
//! a *manifest*. The manifest's digest identifies the version. It is a component that starts with the
//! digests of the other two, the [`Layers`], and goes on with the custom section `quorate:source`.
//! Only other custom sections may follow. A signature is one of those, so it covers the source and
//! the layers. `quorate:source` holds:
//!
//! | Bytes | Content |
//! |---|---|
//! | 4 | The length of the description, little-endian |
//! | that length | A [`Description`] in JSON. Unknown fields are ignored. |
//! | the rest | The files, in the format of [`crate::files::archive`] |
//!
//! A [`Bundle`] has all three in one file. It is the interpreter with two more custom sections:
//! `quorate:packed` with the packages, if there are any, and `quorate:manifest`.
//!
//! Release 0.1.0 stored one blob, with the interpreter itself in place of the layers' digests.

// The fuzzer includes this file by its path, which would change the default.
#[path = "source/bundle.rs"]
mod bundle;

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::layers::{COMPONENT_HEADER, Layers};
use quorate_types::text::clipped;
use serde::{Deserialize, Serialize};
use wasmparser::BinaryReader;

pub use self::bundle::{Bundle, signed_part};
use crate::error::AdmitError;
use crate::files::archive::Tree;

const SECTION: &str = "quorate:source";
const CUSTOM_SECTION_ID: u8 = 0;

/// The facts about a worker that a node needs without running it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The plugin's name.
    pub name: String,
    /// The path of the main file in the archive.
    pub entry: String,
    /// The capabilities of its handlers.
    pub capabilities: Vec<String>,
    /// The capabilities whose runs pause on failure.
    #[serde(default)]
    pub pausing: BTreeSet<String>,
    /// The capabilities whose runs never pause. Absent if release 0.1.0 built the worker, whose runs
    /// pause only if `pausing` says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<BTreeSet<String>>,
    /// The queues that it takes tasks from. With none, it serves every queue.
    #[serde(default)]
    pub queues: BTreeSet<String>,
    /// Whether its code uses a `Client`. Absent if release 0.1.0 built the worker, which then keeps
    /// the grant `api` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_client: Option<bool>,
    /// The defaults for its deployment.
    #[serde(flatten)]
    pub options: WorkerOptions,
}

/// The options of a worker that `quorate agent deploy` turns into settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerOptions {
    /// The tasks and calls that it runs at once.
    pub concurrency: Option<u32>,
    /// Its share of work under weighted policies.
    pub weight: Option<u32>,
    /// The labels that policies see.
    pub labels: BTreeMap<String, String>,
    /// The swarms that it joins.
    pub swarms: BTreeSet<String>,
}

/// The parts of a manifest.
#[derive(Clone, Debug)]
pub struct Source<'a> {
    /// The encoded [`Layers`] or, if release 0.1.0 built the worker, the interpreter itself.
    pub interpreter: &'a [u8],
    /// The description.
    pub description: Description,
    /// The files.
    pub archive: &'a [u8],
}

fn malformed(reason: impl std::fmt::Display) -> AdmitError {
    AdmitError::BadDescription {
        what: format!("a damaged section `{SECTION}` ({})", clipped(reason.to_string(), 200)),
        expected: "build it again with `quorate plugin build`".to_owned(),
    }
}

impl<'a> Source<'a> {
    /// Splits a manifest, or that of a bundle. Returns `None` for a component without source, and
    /// for bytes that are no component.
    pub fn read(component: &'a [u8]) -> Result<Option<Self>, AdmitError> {
        Self::of_manifest(Bundle::read(component)?.map_or(component, |bundle| bundle.manifest))
    }

    /// Like [`Self::read`], for a caller that has already looked for a bundle.
    pub(crate) fn of_manifest(component: &'a [u8]) -> Result<Option<Self>, AdmitError> {
        let sections = sections(component).unwrap_or_default().into_iter();
        let mut rest = sections.skip_while(|section| section.name != Some(SECTION));
        let Some(Section { start, data, .. }) = rest.next() else {
            let is_manifest = Layers::of(component).is_some();
            return if is_manifest { Err(malformed("the manifest lacks it")) } else { Ok(None) };
        };
        if rest.any(|section| section.name.is_none_or(|name| name == SECTION)) {
            return Err(malformed("it is not at the end"));
        }

        let (length, data) = data.split_first_chunk().ok_or_else(|| malformed("it is empty"))?;
        let parts = data.split_at_checked(u32::from_le_bytes(*length) as usize);
        let (description, archive) = parts.ok_or_else(|| malformed("it is cut short"))?;
        let description: Description = serde_json::from_slice(description).map_err(malformed)?;
        Tree::read(archive).map_err(malformed)?;
        let mut named = description.pausing.iter().chain(description.failing.iter().flatten());
        if !named.all(|name| description.capabilities.contains(name)) {
            return Err(malformed("`pausing` or `failing` names an unknown capability"));
        }

        Ok(Some(Self { interpreter: &component[..start], description, archive }))
    }

    /// Joins the parts into one component.
    pub fn encode(&self) -> Vec<u8> {
        let description = serde_json::to_vec(&self.description).unwrap_or_default();
        let description_length = u32::try_from(description.len()).unwrap_or(u32::MAX);

        let mut component = self.interpreter.to_vec();
        let parts = [&description_length.to_le_bytes(), description.as_slice(), self.archive];
        push_section(&mut component, SECTION, &parts);
        component
    }
}

/// Appends a custom section whose data has these parts.
pub(crate) fn push_section(component: &mut Vec<u8>, name: &str, parts: &[&[u8]]) {
    let mut head = Vec::new();
    push_length(&mut head, name.len());
    head.extend(name.as_bytes());

    component.push(CUSTOM_SECTION_ID);
    push_length(component, head.len() + parts.iter().map(|part| part.len()).sum::<usize>());
    component.extend(head);
    for part in parts {
        component.extend_from_slice(part);
    }
}

/// Appends a number in LEB128.
fn push_length(out: &mut Vec<u8>, mut length: usize) {
    loop {
        let low = u8::try_from(length & 0x7f).unwrap_or_default();
        length >>= 7;
        if length == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

pub(crate) struct Section<'a> {
    start: usize,
    /// Only a custom section has a name.
    name: Option<&'a str>,
    pub(crate) data: &'a [u8],
}

/// The top-level sections from the first of a worker's on, unless the component is malformed.
fn sections(component: &[u8]) -> Option<Vec<Section<'_>>> {
    sections_from(component, &[SECTION, bundle::PACKAGES, bundle::MANIFEST])
}

/// The top-level sections from the first with one of these names on.
pub(crate) fn sections_from<'a>(component: &'a [u8], names: &[&str]) -> Option<Vec<Section<'a>>> {
    let mut reader = BinaryReader::new(component.strip_prefix(COMPONENT_HEADER)?, 0);
    let mut sections = Vec::new();
    while !reader.eof() {
        let start = COMPONENT_HEADER.len() + reader.current_position();
        let id = reader.read_u8().ok()?;
        let length = reader.read_var_u32().ok()? as usize;
        let mut body = BinaryReader::new(reader.read_bytes(length).ok()?, 0);

        let name = if id == CUSTOM_SECTION_ID { Some(body.read_string().ok()?) } else { None };
        let data = body.read_bytes(body.bytes_remaining()).ok()?;
        // A blob may have millions of sections before those of a worker.
        if name.is_some_and(|name| names.contains(&name)) || !sections.is_empty() {
            sections.push(Section { start, name, data });
        }
    }
    Some(sections)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Grant, Grants};

    const HEADER: &[u8] = COMPONENT_HEADER;
    const EMPTY_ARCHIVE: &[u8] = &[0; 1024];

    fn source() -> Source<'static> {
        let capabilities = vec!["x".repeat(100), "y".repeat(100)];
        let description =
            Description { name: "app".to_owned(), capabilities, ..Description::default() };
        Source { interpreter: HEADER, description, archive: EMPTY_ARCHIVE }
    }

    #[test]
    fn source_is_found_before_other_custom_sections() {
        let signed = [&source().encode()[..], b"\0\x02\x01s"].concat();

        let found = Source::read(&signed).unwrap().unwrap();

        assert_eq!(found.description, source().description);
        assert_eq!((found.interpreter, found.archive), (HEADER, EMPTY_ARCHIVE));
        assert!(Source::read(HEADER).unwrap().is_none());
    }

    #[test]
    fn only_source_without_a_client_lacks_the_api_by_default() {
        for (uses_client, has_api) in [(Some(false), false), (Some(true), true), (None, true)] {
            let mut source = source();
            source.description.uses_client = uses_client;

            let grants = Grants::default_for(&source.encode());
            assert_eq!((grants.has(Grant::Api), grants.has(Grant::Journal)), (has_api, true));
        }
    }

    #[test]
    fn code_or_more_source_after_the_source_is_refused() {
        let component = source().encode();
        let with_code = [&component[..], b"\x01\0"].concat();
        let twice = Source { interpreter: &component, ..source() }.encode();

        for bad in [with_code, twice] {
            assert!(Source::read(&bad).unwrap_err().to_string().contains("not at the end"));
        }
    }

    #[test]
    fn damage_never_yields_a_part_of_the_source() {
        let component = source().encode();
        for length in 0..component.len() {
            assert!(!matches!(Source::read(&component[..length]), Ok(Some(_))), "{length}");
        }

        let cut_archive = Source { archive: &EMPTY_ARCHIVE[..600], ..source() }.encode();
        assert!(Source::read(&cut_archive).is_err());
    }
}
