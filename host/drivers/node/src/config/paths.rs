//! Resolves the paths in a config file. `~`, `$NAME`, `${NAME}` and `${NAME:-default}` are
//! expanded, and other shell syntax is an error. A path that exists as written is used as written,
//! so that a node never leaves its data behind in a directory named `~`.

use std::path::{Path, PathBuf};

use quorate_wasm::builtin;

use super::NodeConfig;
use crate::location::is_same;

/// Looks up an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn process_environment(name: &str) -> Option<String> {
    let home = || std::env::home_dir().filter(|_| name == "HOME")?.to_str().map(str::to_owned);
    std::env::var(name).ok().or_else(home)
}

fn expand(path: &Path, environment: Environment<'_>) -> Result<PathBuf, String> {
    let Some(text) = path.to_str() else { return Ok(path.to_owned()) };
    let bad = |cause: &str| format!("the path {text:?} {cause}");
    if let Some(cause) = unsupported_syntax(text) {
        return Err(bad(&format!("{cause}; write the path in full")));
    }
    // An empty value would turn `$DIR/data` into `/data`.
    let value = |name: &str| {
        let value = environment(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| bad(&format!("needs the variable {name}, which is not set or empty")))
    };
    let expanded = shellexpand::env_with_context(text, |name| value(name).map(Some));
    let expanded = expanded.map_err(|error| error.cause)?;
    match expanded.strip_prefix('~') {
        None => Ok(expanded.as_ref().into()),
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            Ok((value("HOME")? + rest).into())
        }
        Some(_user) => {
            Err(bad("starts with `~USER`, which is not expanded; write the path in full"))
        }
    }
}

fn unsupported_syntax(text: &str) -> Option<&'static str> {
    let is_name = |name: &str| {
        name.starts_with(char::is_alphabetic)
            && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    let mut between_percents = text.rsplit_once('%').unwrap_or_default().0.split('%').skip(1);
    if text.contains("$(") || text.contains('`') {
        Some("contains a command substitution, which is not run")
    } else if between_percents.any(is_name) {
        Some("contains a `%NAME%` variable, which is not expanded")
    } else if text.rsplit_once("${").is_some_and(|(_, rest)| !rest.contains('}')) {
        Some("contains `${` without `}`")
    } else if text.contains(['*', '?']) || text.replace("${", "").contains('{') {
        Some("contains a wildcard or braces, which are not expanded")
    } else if text.starts_with(['"', '\'']) || text.contains("\\ ") {
        Some("contains shell quoting, which would become part of the name")
    } else if text.starts_with("file://") {
        Some("is a URL")
    } else if text.trim() != text || text.contains(char::is_control) {
        Some("contains a control character, or starts or ends with a blank")
    } else {
        None
    }
}

struct Resolver<'a> {
    folder: &'a Path,
    environment: Environment<'a>,
}

impl Resolver<'_> {
    fn expanded(&self, key: &str, path: &Path) -> Result<PathBuf, String> {
        let expanded = expand(path, self.environment).map_err(|cause| format!("{key}: {cause}"))?;
        Ok(self.folder.join(expanded))
    }

    /// Returns the path as written if `is_in_use` holds for it, and otherwise its expansion.
    fn resolve(
        &self,
        key: &str,
        path: &Path,
        is_in_use: fn(&Path) -> bool,
    ) -> Result<PathBuf, String> {
        let (literal, expanded) = (self.folder.join(path), self.expanded(key, path));
        if expanded.as_ref() == Ok(&literal) || !is_in_use(&literal) {
            return expanded;
        }
        tracing::warn!(key, path = ?literal, "the path exists as written, so it is not expanded");
        Ok(literal)
    }

    fn data_dir(&self, path: &Path) -> Result<PathBuf, String> {
        const KEY: &str = "node.data_dir";
        if path.as_os_str().is_empty() && !self.folder.join("identity").exists() {
            return Err(format!("{KEY}: the path is empty"));
        }
        // The empty path cannot be opened, and is the folder of a config file with a bare name.
        let path =
            if self.folder.join(path).as_os_str().is_empty() { Path::new(".") } else { path };

        let chosen = self.resolve(KEY, path, holds_data)?;
        match self.expanded(KEY, path) {
            Ok(other) if !is_same(&other, &chosen) && other.join("identity").exists() => {
                Err(format!(
                    "{KEY} is ambiguous: both {chosen:?} and {other:?} hold a node's data; write the \
                 full path of the current one"
                ))
            }
            Ok(_) | Err(_) => Ok(chosen),
        }
    }

    /// Looks for a component in the working directory first, and then beside the config file.
    fn plugin(&self, path: &Path) -> Result<PathBuf, String> {
        let beside = self.resolve("agent.plugin", path, Path::is_file);
        if !path.is_file() {
            // A name that is found nowhere may be a misspelt built-in, so errors show it as written.
            let is_found = |beside: &PathBuf| beside.exists() || *beside != self.folder.join(path);
            return Ok(Some(beside?).filter(is_found).unwrap_or_else(|| path.to_owned()));
        }
        if let Ok(Ok(other)) = beside.map(|other| other.canonicalize())
            && path.canonicalize().is_ok_and(|used| used != other)
        {
            tracing::warn!(
                ?path,
                ?other,
                "two files match `plugin`; using the one in the working directory"
            );
        }
        Ok(path.to_owned())
    }
}

fn holds_data(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
        || crate::disaster_recovery::unfinished(dir).is_some()
}

/// Replaces each path in `config`, whose file is in `folder`, by the path to open.
pub(super) fn resolve(
    config: &mut NodeConfig,
    folder: &Path,
    environment: Environment<'_>,
) -> Result<(), String> {
    let resolver = Resolver { folder, environment };
    config.node.data_dir = resolver.data_dir(&config.node.data_dir)?;
    let optional = [
        ("cluster.secret_file", config.cluster.secret_file.as_mut()),
        ("node.key_file", Some(&mut config.node.key_file)),
        ("api.token_file", config.api.token_file.as_mut()),
        ("api.credentials_file", config.api.credentials_file.as_mut()),
        ("api.tls_cert", config.api.tls_cert.as_mut()),
        ("api.tls_key", config.api.tls_key.as_mut()),
        ("plugins.cache_dir", config.plugins.cache_dir.as_mut()),
        ("council.dir", config.council.as_mut().map(|council| &mut council.dir)),
    ];
    let of_issuers = config.oidc.iter_mut().flat_map(|oidc| oidc.paths());
    let optional = optional.into_iter().chain(of_issuers);
    for (key, path) in optional.filter_map(|(key, path)| Some((key, path?))) {
        *path = resolver.resolve(key, path, Path::exists)?;
    }
    for agent in config.agents.iter_mut().filter(|agent| builtin::find(&agent.plugin).is_none()) {
        agent.plugin = resolver.plugin(Path::new(&agent.plugin))?.to_string_lossy().into_owned();
    }
    Ok(())
}
