//! `quorate plugin sign` and `inspect`: write and read the signed manifest inside a component.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quorate_node::conformance::{agent_name, world_of};
use quorate_node::source::{Bundle, Source};
use quorate_node::{Class, ComponentInfo, Grant};
use quorate_types::Digest;
use quorate_types::plugin::Manifest;
use serde::Serialize;

use crate::args::plugin::{InspectArgs, SignArgs};
use crate::context;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, notice, quote};
use crate::plugin::parts::Parts;
use crate::plugin::read;
use crate::plugin::source::is_source;

/// Output of `plugin inspect`.
#[derive(Serialize)]
struct InspectReport {
    world: &'static str,
    class: &'static str,
    bytes: usize,
    digest: Digest,
    imports: Vec<String>,
    manifest: Option<Manifest>,
}

fn world_name(component: &[u8], file: &Path) -> anyhow::Result<&'static str> {
    let world = world_of(component).map_err(|error| {
        let path = file.display();
        let next = format!("quorate plugin check {}", quote(&path));
        fatal(Exit::CheckFailed, format!("{path}: {error}"), next)
    })?;
    Ok(world.name())
}

/// The default plugin name: an agent's declared name, or else the file stem.
pub(super) fn default_plugin_name(component: &[u8], file: &Path) -> Option<String> {
    let stem = file.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let is_agent = world_of(component).is_ok_and(|world| world.name() == "agent");
    let own = if is_agent { agent_name(component).ok().flatten() } else { None };
    own.or(stem)
}

fn required_grants(component: &[u8]) -> BTreeSet<String> {
    let imports = ComponentInfo::read(component).map(|outline| outline.imports).unwrap_or_default();
    let grants = imports.iter().filter_map(|import| Grant::of_import(import));
    grants.map(|grant| grant.name().to_owned()).collect()
}

/// The grants that an agent's WASI imports can use. The agent also starts without them.
fn optional_grants(component: &[u8], world: &str) -> BTreeSet<String> {
    let outline = ComponentInfo::read(component).ok().filter(|_outline| world == "agent");
    let imports = outline.map(|outline| outline.imports).unwrap_or_default();
    let is_source = Source::read(component).is_ok_and(|source| source.is_some());
    let of_source = if is_source { &Grant::OF_SOURCE[..] } else { &[] };
    let grants = imports.iter().flat_map(|import| Grant::of_wasi_import(import)).chain(of_source);
    grants.map(|grant| grant.name().to_owned()).collect()
}

pub(super) fn sign(args: &SignArgs, output: Output) -> anyhow::Result<()> {
    let SignArgs { file, key, version, name, grants } = args;
    if is_source(file) {
        let message =
            format!("{} is a worker's source; only a component can be signed", file.display());
        let next = format!("quorate plugin build {}", quote(file.display()));
        return Err(fatal(Exit::CheckFailed, message, next));
    }

    let component = read(file)?;
    let key = match key {
        Some(key) => key.clone(),
        // The default key is stored next to the user's context file.
        None => context::path()?.with_file_name("publisher.key"),
    };
    let is_new = !key.exists();
    let seed = crate::keys::seed(&key)?;
    let world = world_name(&component, file)?;
    let (required, grants) =
        (required_grants(&component), grants.iter().map(|grant| grant.name().to_owned()));
    let grants: BTreeSet<String> = grants.collect();
    let missing: Vec<&str> = required.difference(&grants).map(String::as_str).collect();
    if !grants.is_empty() && !missing.is_empty() {
        let message = format!(
            "the component also imports {}, and cannot run without those grants; nothing \
             was signed",
            missing.join(", ")
        );
        let next = "omit --grant to request everything that it imports";
        return Err(fatal(Exit::Usage, message, next));
    }
    let name = name.as_ref().map(String::from).or_else(|| default_plugin_name(&component, file));
    let manifest = Manifest {
        name: name.context("cannot infer the plugin name; pass --name")?,
        version: *version,
        world: world.to_owned(),
        grants: if grants.is_empty() {
            &required | &optional_grants(&component, world)
        } else {
            grants
        },
        publisher: quorate_signing::publisher_of(&seed),
    };
    // The signature of a worker's manifest covers the layers, through their digests.
    let mut parts = Parts::split(component.clone().into())?;
    parts.main = quorate_signing::sign_plugin(&parts.main, manifest.clone(), &seed).into();
    fs::write(file, parts.join()?).with_context(|| format!("cannot write {}", file.display()))?;
    if is_new {
        notice(&format!(
            "created the key {}; keep it secret, because anyone who has it can sign as you",
            key.display()
        ));
    }
    output.item(&manifest, |manifest| {
        let mut table = fields(Some(manifest));
        table.field("digest", Digest::of(&parts.main));
        table
    })?;
    let imports_files = ComponentInfo::read(&component).is_ok_and(|it| it.imports_files());
    if world == "agent" && imports_files && !manifest.grants.contains(Grant::Files.name()) {
        notice(
            "note: this agent gets no /tmp; for that, name its grants with --grant, and add `files`",
        );
    }

    let publisher = manifest.publisher;
    let grants = manifest.grants.iter().map(|grant| format!(" --grant {}", quote(grant)));
    let grants: String = grants.collect();
    notice(&format!("next (once): quorate plugin trust {publisher} --name NAME{grants}"));
    notice(&format!("then: quorate plugin push {}", quote(file.display())));
    Ok(())
}

pub(super) fn inspect(args: &InspectArgs, output: Output) -> anyhow::Result<()> {
    let component = read(&args.file)?;
    let path = args.file.display();
    let invalid = |reason: String| fatal(Exit::CheckFailed, format!("{path}: {reason}"), "");
    let bundle = Bundle::read(&component).map_err(|error| invalid(error.to_string()))?;
    let stored = bundle.map_or(&component[..], |bundle| bundle.manifest);
    let manifest =
        quorate_signing::verify_plugin(stored).map_err(|error| invalid(error.to_string()))?;
    let outline = ComponentInfo::read(&component).map_err(|error| invalid(error.to_string()))?;
    let world = world_name(&component, &args.file)?;
    let class = if world == "agent" { Class::of_agent } else { Class::of_policy };
    let class = match class(&component) {
        Ok(Class::Hot) => "hot",
        Ok(Class::Interpreted) => "interpreted",
        Err(_too_large) => "too large for a node",
    };
    let (bytes, digest) = (component.len(), Digest::of(stored));
    let report = InspectReport { world, class, bytes, digest, imports: outline.imports, manifest };
    output.item(&report, |report| {
        let mut table = fields(report.manifest.as_ref());
        table.field("world", report.world);
        table.field("class", report.class);
        table.field("bytes", report.bytes);
        table.field("imports", report.imports.join(", "));
        table.field("digest", report.digest);
        table
    })
}

fn fields(manifest: Option<&Manifest>) -> Table {
    let mut table = Table::fields();
    let Some(manifest) = manifest else {
        table.field("publisher", "none (unsigned)");
        return table;
    };
    let grants: Vec<&str> = manifest.grants.iter().map(String::as_str).collect();
    table.field("plugin", format!("{}@{}", manifest.name, manifest.version));
    table.field("publisher", manifest.publisher);
    table.field("grants", if grants.is_empty() { "none".to_owned() } else { grants.join(", ") });
    table
}
