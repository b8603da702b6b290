//! `quorate export`: writes a cluster's setup into a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use quorate_client::Client;
use quorate_node::archive::{self, Tree};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, Payload};
use serde_json::json;

use super::builtins::Builtins;
use super::components::{download_component, parts_of};
use super::file::{Artifact, SetupFile, keys_of};
use super::live::Live;
use super::{Blobs, Definition, Definitions, FILE_NAME};
use crate::args::setup::ExportArgs;
use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::notice;
use crate::plugin::parts::{LAYERS_FOLDER, Parts};

const FOLDER_NAME: &str = "setup-files";
/// Leaves space for a digest and an extension within a file system's 255 bytes.
const NAME_CHARS_MAX: usize = 100;

impl Session<'_> {
    pub(in crate::commands) async fn export_setup(&self, args: &ExportArgs) -> anyhow::Result<()> {
        let file = args.dir.join(FILE_NAME);
        let folder = args.dir.join(FOLDER_NAME);
        if let Some(taken) = [&file, &folder].into_iter().find(|it| !args.force && it.exists()) {
            let message = format!("{} already exists", taken.display());
            return Err(fatal(
                Exit::Conflict,
                message,
                "pass --force to replace it, or name another folder",
            ));
        }

        let only = self.global.given_namespace();
        let mut live = Live::open(&self.client).await?;
        let namespaces = match only {
            Some(namespace) => [namespace.to_owned()].into(),
            None => namespaces_with_setup(&self.client).await?,
        };
        live.read(&self.client, &namespaces).await?;
        live.definitions.retain(|id, _definition| only.is_none() || id.namespace() == only);
        let mut blobs = download(&self.client, &live.definitions).await?;

        for digest in live.definitions.values_mut().filter_map(Definition::component_mut) {
            // A worker that was uploaded as one file is applied as a manifest and its layers.
            let parts = Parts::split(blobs[digest].clone())?;
            let main = Digest::of(&parts.main);
            blobs.extend(parts.layers()?);
            blobs.insert(main, parts.main);

            // The file names a built-in plugin, whichever build of it is in use.
            *digest = live.builtins.current(main);
        }

        let is_whole_cluster = only.is_none() && live.registry.is_some();
        write(&args.dir, &live.definitions, &blobs, &live.builtins, is_whole_cluster)
            .with_context(|| format!("cannot export to {}", args.dir.display()))?;

        for (slot, candidate) in &live.candidates {
            notice(&format!(
                "note: `{}` is on trial in slot {slot}, and is not exported",
                candidate.policy.name
            ));
        }
        let entries = live.definitions.len();
        let origin = only.map(|name| format!(" of namespace `{name}`")).unwrap_or_default();
        let file = file.display().to_string();
        self.output.emit(&json!({ "file": file, "entries": entries }), |_report| {
            format!("wrote the setup{origin} to {file}; entries: {entries}")
        })
    }
}

async fn namespaces_with_setup(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let mut cursor = None;
    loop {
        let mut page = client.namespaces(cursor.as_deref(), 1_000, Linearizable).await?;
        page.namespaces.retain(|it| it.deployments + it.policies + it.quotas + it.schedules > 0);
        names.extend(page.namespaces.into_iter().map(|view| view.name));

        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(names);
        }
    }
}

async fn download(client: &Client, definitions: &Definitions) -> anyhow::Result<Blobs> {
    let mut blobs = Blobs::new();
    for digest in definitions.values().flat_map(Definition::blobs).collect::<BTreeSet<_>>() {
        blobs.insert(digest, client.get_blob(digest).await?);
    }
    for component in definitions.values().filter_map(Definition::component) {
        download_component(client, component, &mut blobs).await?;
    }

    for definition in definitions.values() {
        if let Definition::Schedule(spec) = definition
            && let Payload::Inline(input) = &spec.task.input
        {
            blobs.insert(Digest::of(input), input.clone());
        }
    }
    Ok(blobs)
}

/// Replaces an earlier export only once the new one is complete, and reads back as it should.
fn write(
    dir: &Path,
    definitions: &Definitions,
    blobs: &Blobs,
    builtins: &Builtins,
    is_whole_cluster: bool,
) -> anyhow::Result<()> {
    fs::create_dir_all(dir)?;
    let staging = tempfile::tempdir_in(dir)?;
    let file = staging.path().join(FILE_NAME);
    let mut folder = Folder {
        dir: staging.path(),
        blobs,
        builtins,
        paths: BTreeMap::new(),
        taken: BTreeSet::new(),
    };

    let namespaces: BTreeSet<&str> = definitions.keys().filter_map(|id| id.namespace()).collect();
    let mut text = format!(
        "# `quorate apply --prune` removes from these namespaces what this file does not list.\n\
         namespaces = {}\n",
        toml::Value::try_from(namespaces)?
    );
    if is_whole_cluster {
        text += "# It also removes the unlisted policies that have a capability but no namespace.\n\
                 prune_shared_policies = true\n";
    }
    for (id, definition) in definitions {
        let keys =
            keys_of(definition, blobs, &mut |kind, name, digest| folder.place(kind, name, digest))?;
        text += &format!("\n[[{}]]\n", id.kind());
        text.extend(keys.iter().map(|(key, value)| format!("{key} = {value}\n")));
    }
    fs::write(&file, text)?;

    let written = SetupFile::read(&file)?.resolve(NAMESPACE_DEFAULT, None, builtins)?.entries;
    for (id, definition) in definitions {
        let is_exact = written.get(id).is_some_and(|entry| entry.definition == *definition);
        ensure!(is_exact, "{id} has a setting that the file cannot express");
    }

    let files = staging.path().join(FOLDER_NAME);
    if dir.join(FOLDER_NAME).exists() {
        fs::rename(dir.join(FOLDER_NAME), staging.path().join("replaced"))?;
    }
    if files.exists() {
        // Git must not convert line endings, which would change the digests.
        fs::write(files.join(".gitattributes"), "* -text\n")?;
        fs::rename(files, dir.join(FOLDER_NAME))?;
    }
    Ok(fs::rename(file, dir.join(FILE_NAME))?)
}

/// The files beside a setup file.
struct Folder<'a> {
    dir: &'a Path,
    blobs: &'a Blobs,
    builtins: &'a Builtins,
    paths: BTreeMap<(Artifact, Digest), String>,
    /// In lower case, because some file systems ignore case.
    taken: BTreeSet<String>,
}

impl Folder<'_> {
    /// Writes an artifact, unless it is built in or written already. Returns its relative path.
    fn place(&mut self, kind: Artifact, name: &str, digest: Digest) -> anyhow::Result<String> {
        let builtin = self.builtins.name(digest).filter(|_name| kind == Artifact::Component);
        if let Some(known) = builtin.or(self.paths.get(&(kind, digest)).map(String::as_str)) {
            return Ok(known.to_owned());
        }

        let (subfolder, extension) = match kind {
            Artifact::Component => ("components", ".wasm"),
            Artifact::Mount => ("mounts", ".tar"),
            Artifact::Input => ("inputs", ""),
        };
        fs::create_dir_all(self.dir.join(FOLDER_NAME).join(subfolder))?;
        // Names come from the cluster's users, and may contain `/` and `..`.
        let safe = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
        let name: String = name.chars().map(safe).take(NAME_CHARS_MAX).collect();
        let mut path = format!("{FOLDER_NAME}/{subfolder}/{name}");
        while !self.taken.insert(path.to_lowercase()) {
            path = format!("{path}-{}", digest.short());
        }

        let content = &self.blobs[&digest];
        if kind != Artifact::Mount || !unpack(content, &self.dir.join(&path))? {
            path += extension;
            fs::write(self.dir.join(&path), content)?;
        }
        if kind == Artifact::Component {
            self.place_layers(digest, &self.dir.join(&path))?;
        }
        self.paths.insert((kind, digest), path.clone());
        Ok(path)
    }

    /// Writes the layers of a manifest beside its `file`, so that an edit changes only the manifest.
    fn place_layers(&self, component: Digest, file: &Path) -> anyhow::Result<()> {
        let folder = file.with_file_name(LAYERS_FOLDER);
        for (digest, content) in parts_of(component, self.blobs).layers()? {
            let layer = folder.join(digest.to_string());
            if !layer.exists() {
                fs::create_dir_all(&folder)?;
                fs::write(layer, content)?;
            }
        }
        Ok(())
    }
}

/// Unpacks a mount, if a checkout of the folder would pack to the same archive again.
fn unpack(content: &[u8], folder: &Path) -> anyhow::Result<bool> {
    let tree = Tree::read(content)?;
    let parents: BTreeSet<&Path> =
        tree.entries().filter_map(|(path, _is_dir)| path.parent()).collect();
    // Git stores no empty directory, and would act on `.git` and `.gitignore`.
    let suits_git = tree.entries().all(|(path, is_dir)| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        (!is_dir || parents.contains(path)) && !name.starts_with(".git")
    });
    if parents.is_empty() || !suits_git {
        return Ok(false);
    }

    fs::create_dir(folder)?;
    let is_exact =
        tree.write(folder).is_ok() && archive::pack(folder).is_ok_and(|it| it == content);
    if !is_exact {
        fs::remove_dir_all(folder)?;
    }
    Ok(is_exact)
}
