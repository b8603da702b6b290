//! Named contexts. Each is a file `NAME.json` in the folder `context.d` beside the context file.
//! The context file selects one by holding only its name.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;

use super::{Context, path};
use crate::exit::{Exit, fatal};
use crate::output::{notice, quote};

const NAME_BYTES_MAX: usize = 64;
/// A context keeps this many of the addresses that local nodes were started with. The oldest goes.
const URLS_MAX: usize = 16;

/// Parses a context's name, which is also a file name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c))
        && text.len() <= NAME_BYTES_MAX;
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!(
            "expected a letter or digit, then also `.`, `_`, `-` or `@`, {NAME_BYTES_MAX} at most"
        )
    })
}

fn dir() -> anyhow::Result<PathBuf> {
    Ok(path()?.with_extension("d"))
}

fn file(context: &str) -> anyhow::Result<PathBuf> {
    let invalid =
        |cause| fatal(Exit::Usage, format!("invalid context name `{context}`: {cause}"), "");
    Ok(dir()?.join(name(context).map_err(invalid)? + ".json"))
}

pub(crate) fn find(name: &str) -> anyhow::Result<Option<Context>> {
    let found = Context::read(&file(name)?)?;
    Ok(found.map(|context| Context { name: Some(name.to_owned()), ..context }))
}

pub(crate) fn load(name: &str) -> anyhow::Result<Context> {
    let missing =
        || fatal(Exit::NotFound, format!("no context is named `{name}`"), "quorate context ls");
    find(name)?.ok_or_else(missing)
}

pub(crate) fn save(name: &str, context: &Context) -> anyhow::Result<()> {
    Context { name: None, before: None, ..context.clone() }.write(&file(name)?)
}

/// The saved contexts, in the order of their names.
pub(crate) fn list() -> anyhow::Result<Vec<Context>> {
    let dir = dir()?;
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let name_of =
        |entry: std::fs::DirEntry| name(entry.file_name().to_str()?.strip_suffix(".json")?).ok();
    let mut names: Vec<String> = entries.flatten().filter_map(name_of).collect();
    names.sort();
    names.iter().filter_map(|name| find(name).transpose()).collect()
}

/// The content of the context file: a name, or the cluster that `quorate dev` or the user put there.
pub(crate) fn selected() -> anyhow::Result<Option<Context>> {
    Context::read(&path()?)
}

/// Makes a saved context the current one. A current context without a name is saved first.
pub(crate) fn select(name: &str) -> anyhow::Result<()> {
    if let Some(unnamed) = selected()?.filter(|current| current.name.is_none()) {
        let saved = list()?;
        if !saved.iter().any(|other| (&other.urls, &other.token) == (&unnamed.urls, &unnamed.token))
        {
            let kept = unused_name("previous", &saved);
            save(&kept, &unnamed)?;
            notice(&format!("note: to return to the previous cluster: quorate context use {kept}"));
        }
    }
    Context { name: Some(name.to_owned()), ..Context::default() }.write(&path()?)
}

pub(crate) fn remove(name: &str) -> anyhow::Result<()> {
    let remove = |file: PathBuf| {
        std::fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))
    };
    // A file that is no longer valid can still be removed.
    if !file(name)?.exists() {
        load(name)?;
    }
    if selected()?.is_some_and(|current| current.name.as_deref() == Some(name)) {
        remove(path()?)?;
    }
    remove(file(name)?)
}

/// Applies a change to every saved context, and saves those that it has altered.
pub(crate) fn update_all(change: impl Fn(&mut Context)) -> anyhow::Result<()> {
    for saved in list()? {
        let mut context = saved.clone();
        change(&mut context);
        if let Some(name) = saved.name.as_ref().filter(|_name| context != saved) {
            save(name, &context)?;
        }
    }
    Ok(())
}

/// Saves the context of a node that starts on this machine. `ca_pem` is empty if the node's
/// certificate is not from the cluster's CA. A new context becomes the current one.
pub(crate) fn save_started(name: &str, url: &str, token: &str, ca_pem: &str) -> anyhow::Result<()> {
    let (saved, ca) = (list()?, Some(ca_pem.to_owned()).filter(|pem| !pem.is_empty()));
    let is_same_cluster =
        |other: &&Context| other.ca == ca && other.token.as_deref() == Some(token);
    let known = saved.iter().find(is_same_cluster);
    let wanted = self::name(name).unwrap_or_else(|_invalid| "cluster".to_owned());
    let name =
        known.and_then(|known| known.name.clone()).unwrap_or_else(|| unused_name(&wanted, &saved));
    let mut context = known.cloned().unwrap_or_default();
    let url = quorate_types::parse::base_url(url)?;
    context.urls.retain(|other| *other != url);
    context.urls.insert(0, url);
    context.urls.truncate(URLS_MAX);
    save(&name, &Context { token: Some(token.to_owned()), ca, ..context })?;
    match selected()? {
        Some(current) if current.name.as_ref() == Some(&name) => Ok(()),
        // A restart must not undo `quorate context use`.
        Some(_other) if known.is_some() => {
            notice(&format!("note: to use this cluster: quorate context use {}", quote(name)));
            Ok(())
        }
        Some(_) | None => select(&name),
    }
}

/// `wanted`, or else `wanted-2`, `wanted-3` and so on.
fn unused_name(wanted: &str, saved: &[Context]) -> String {
    let stem = &wanted[..wanted.len().min(NAME_BYTES_MAX - 8)];
    let mut names =
        std::iter::once(wanted.to_owned()).chain((2_u32..).map(|n| format!("{stem}-{n}")));
    names
        .find(|name| saved.iter().all(|other| other.name.as_ref() != Some(name)))
        .unwrap_or_default()
}
