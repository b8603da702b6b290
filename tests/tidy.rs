//! Repository rules: crate layering, ownership of external libraries, file sizes, banned names and
//! leftovers. Each failure names the file and line.

#![expect(clippy::expect_used, reason = "a test that cannot look has failed")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The crates that each crate may import.
const LAYERS: &[(&str, &[&str])] = &[
    ("host/core/types", &[]),
    ("host/core/signing", &["types"]),
    ("host/core/bft", &["types", "signing"]),
    ("host/core/policy", &["types"]),
    ("host/core/membership", &["types"]),
    ("host/core/gossip", &["types"]),
    ("host/core/worker", &["types"]),
    ("host/core/bridge", &["types", "worker"]),
    ("host/core/ledger", &["types", "signing"]),
    ("host/core/dispatch", &["types", "policy"]),
    ("host/core/balancer-sim", &["types", "policy"]),
    ("host/core/kernel", &["types", "signing", "policy", "membership", "ledger", "dispatch"]),
    ("host/adapters/sim-runtime", &["types"]),
    ("host/adapters/transport", &["types"]),
    ("host/adapters/storage", &["types"]),
    ("host/adapters/raft", &["types", "ledger", "storage"]),
    ("host/adapters/wasm", &["types", "policy", "worker", "bridge"]),
    ("host/adapters/http-egress", &["types"]),
    ("host/adapters/registry", &["types"]),
    ("host/adapters/oidc", &["types"]),
    ("host/adapters/otlp", &["types"]),
    (
        "host/drivers/runtime",
        &["types", "gossip", "ledger", "kernel", "dispatch", "storage", "raft"],
    ),
    ("host/drivers/bft-runtime", &["types", "signing", "bft", "storage", "runtime"]),
    (
        "host/drivers/node",
        &[
            "types",
            "signing",
            "bft",
            "bft-runtime",
            "policy",
            "ledger",
            "kernel",
            "dispatch",
            "storage",
            "raft",
            "runtime",
            "transport",
            "wasm",
            "http-egress",
            "oidc",
            "otlp",
        ],
    ),
    (
        "host/drivers/sim",
        &[
            "types",
            "signing",
            "policy",
            "ledger",
            "kernel",
            "dispatch",
            "storage",
            "raft",
            "runtime",
            "sim-runtime",
            "wasm",
        ],
    ),
    ("host/api", &["types", "signing"]),
    ("host/clients/rust", &["types", "worker"]),
    (
        "host/cli",
        &["types", "signing", "bft", "balancer-sim", "api", "client", "node", "sim", "registry"],
    ),
];

/// External libraries, and the only crates that may depend on them.
const EXTERNAL: &[(&str, &[&str])] = &[
    ("openraft", &["raft"]),
    ("quorum-set", &["raft"]),
    ("openraft-rt", &["storage", "raft", "runtime", "bft-runtime", "sim", "sim-runtime"]),
    ("openraft-rt-tokio", &["node"]),
    ("arc-malachitebft-core-driver", &["bft"]),
    ("arc-malachitebft-core-types", &["bft"]),
    ("ed25519-zebra", &["signing"]),
    ("lz4_flex", &["ledger"]),
    ("flate2", &["dispatch", "wasm"]),
    ("libp2p", &["transport"]),
    ("libp2p-stream", &["transport"]),
    ("wasmtime", &["wasm"]),
    ("wasmtime-wasi", &["wasm"]),
    ("wasmtime-wasi-http", &["wasm"]),
    ("wiggle", &["wasm"]),
    ("tar", &["wasm"]),
    ("wasm-pkg-common", &["registry"]),
    ("ureq", &["registry"]),
    ("wasmparser", &["wasm"]),
    ("wit-component", &["wasm"]),
    ("axum", &["api"]),
    ("jsonwebtoken", &["oidc"]),
    ("reqwest", &["client", "oidc", "otlp"]),
    ("opentelemetry", &["otlp"]),
    ("opentelemetry-otlp", &["otlp"]),
    ("opentelemetry_sdk", &["otlp"]),
    ("rustls", &["http-egress", "registry", "api", "client"]),
    ("hyper-rustls", &["http-egress", "client"]),
    ("clap", &["cli"]),
    ("anyhow", &["cli"]),
];

/// The kernel's modules, lowest first. Each may import only those before it.
const KERNEL_MODULES: &[&str] = &[
    "hosting",
    "io",
    "clock",
    "frame",
    "proposals",
    "message",
    "context",
    "screen",
    "calendar",
    // The subsystems.
    "request",
    "cluster",
    "routing",
    "agents",
    "leader",
    "plugins",
    "streams",
    "swarms",
    // The modules that see several subsystems.
    "metrics",
    "kernel",
];

/// The ledger's modules, lowest first. Each may import only those before it.
const LEDGER_MODULES: &[&str] = &[
    "feature_level",
    "set_hash",
    "maps",
    "snapshot_parts",
    "stores",
    "agent_set",
    "clock",
    "mentions",
    "blob_uses",
    "limits",
    "outcome",
    "caps",
    "command",
    "recent",
    // The state machines.
    "kv",
    "shard",
    "system",
    "ledger",
    // The modules that read or replace a whole ledger.
    "feeds",
    "adoptions",
    "snapshot",
    "mirror",
    "generation_reset",
    "query",
    "views",
];

/// The modules of the ledger's `shard`, under the same rule. `mod` defines `Shard`.
const SHARD_MODULES: &[&str] = &[
    "hint",
    "task_set",
    "shares",
    "counters",
    "spec",
    "task",
    "stored",
    "transition",
    "cold",
    // The parts that are told of each transition.
    "tasks",
    "queues",
    "leases",
    "blobs",
    "fairness",
    "sessions",
    // The other parts and the operations, with what they borrow.
    "streams",
    "outbox",
    "attachments",
    "blob_rights",
    "epochs",
    "archive",
    "listing",
    "store",
    "context",
    "journals",
    "turns",
    "attempts",
    "submit",
    "select",
    "schedules",
    "packs",
    "session_packs",
    "eviction",
    // The files that order the parts.
    "mod",
    "retention",
    "apply",
    "restore",
];

/// The modules of the ledger's `system`, under the same rule. `mod` defines `System`.
const SYSTEM_MODULES: &[&str] = &[
    "records",
    "table",
    "context",
    // The parts.
    "members",
    "nodes",
    "drains",
    "voters",
    "audit",
    "access",
    "backups",
    "secrets",
    "rotation",
    "council",
    "plugin_registry",
    "agents",
    "swarms",
    "deployments",
    "slots",
    // The modules that see several parts.
    "joining",
    "audit_rules",
    "tables",
    // The files that order the parts.
    "mod",
    "cluster",
    "apply",
    "restore",
];

/// The modules of the WASM host's `agent`, under the same rule. Its folders are subjects, not layers.
const AGENT_MODULES: &[&str] = &[
    "node/work",
    "node/message",
    "node/actions",
    "node/workflow",
    "node/env",
    "node/grants",
    "node/settings",
    "store/resources",
    "store/bindings",
    "store/arguments",
    "telemetry/rate",
    "telemetry/redact",
    "telemetry/traces",
    "telemetry/console",
    "running/output",
    "source_worker/layers",
    "source_worker/gateway",
    "network/tcp",
    "wasi/context",
    "workflows/worker_core",
    "workflows/attempt",
    "source_worker/process",
    "store/state",
    "services/host_calls",
    "network/http_calls",
    "services/blob_calls",
    "services/cluster_calls",
    "services/action_calls",
    "services/lock_calls",
    "workflows/workflow_calls",
    "network/tcp_calls",
    "source_worker/core_calls",
    "telemetry/metric_calls",
    "wasi/file_calls",
    "wasi/system_calls",
    "wasi/standard_calls",
    "running/program",
    "running/shape",
    "running/host",
    "running/instance",
    "source_worker/interpret",
];

/// The only module that may match the text of our own errors.
const STORED_WORDING: &str = "host/core/types/src/base/error/stored.rs";

/// The lowest feature level that any code may name.
const LEVEL_NAMED_MIN: u32 = 28;
/// The constants for that level or a higher one, without their prefix `FEATURE_LEVEL_`.
const CURRENT_LEVELS: [&str; 2] = ["SUPPORTED", "SAFE_RUNS"];
/// The code that may name a lower one: the ledger, the migrations, and their tests.
const OLD_LEVEL_OWNERS: &[&str] = &[
    "host/core/ledger/",
    "host/core/kernel/src/cluster/initial_raise.rs",
    "host/core/kernel/src/kernel/tests/initial_raise.rs",
    "host/core/kernel/src/kernel/tests/compat.rs",
    "host/drivers/sim/src/scenarios/initial_raise.rs",
    "tests/fixtures/",
    "tests/processes/cluster/feature_levels.rs",
    "tests/processes/compat/",
    "tests/tidy.rs",
];

/// The files that may implement one of the ledger's state machines. Other code belongs to a part.
const STATE_MACHINE_FILES_MAX: usize = 4;

const LINES_MAX: usize = 500;
const BANNED: &[&str] =
    &["manager", "handler", "helper", "util", "utils", "common", "misc", "tracker", "processor"];
/// libp2p's traits call a connection's state machine a handler, so this crate must too.
const LIBP2P_CRATE: &str = "host/adapters/transport/";
/// The failure world names its resource `handler`, and the generated trait follows.
const WIT_RESOURCE: &str = "type Handler = ";
const TOP: &[&str] = &["Cargo.toml", "host", "wit", "plugins", "tests", "benches", "README.md"];
/// Other top-level entries, besides the fixed ones and dot-files.
const TOP_EXTRA: &[&str] = &["Cargo.lock", "LICENSE", "rust-toolchain.toml", "docs", "target"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ is in the workspace root")
        .to_owned()
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a readable source directory") {
        let path = entry.expect("readable").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && !matches!(name, "target" | ".git") {
            sources(&path, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
}

fn all_sources() -> Vec<(String, String)> {
    let root = root();
    let mut found = Vec::new();
    for dir in ["host", "plugins", "tests", "benches"] {
        sources(&root.join(dir), &mut found);
    }
    found.sort();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("UTF-8");
        let name = path.strip_prefix(&root).expect("inside").display().to_string();
        (name, text)
    };
    found.into_iter().map(read).collect()
}

fn manifest(crate_dir: &str) -> toml::Table {
    let path = root().join(crate_dir).join("Cargo.toml");
    fs::read_to_string(path).expect("every crate has a manifest").parse().expect("TOML")
}

fn dependencies(crate_dir: &str) -> BTreeSet<String> {
    let manifest = manifest(crate_dir);
    ["dependencies", "build-dependencies"]
        .into_iter()
        .filter_map(|section| manifest.get(section)?.as_table())
        .flat_map(|table| table.keys().cloned())
        .collect()
}

fn assert_none(what: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{what}:\n  {}", violations.join("\n  "));
}

#[test]
fn crates_import_only_lower_layers() {
    let mut violations = Vec::new();
    for (crate_dir, allowed) in LAYERS {
        for name in dependencies(crate_dir) {
            if let Some(other) = name.strip_prefix("quorate-")
                && !allowed.contains(&other)
            {
                violations.push(format!("{crate_dir} imports {other}"));
            }
        }
    }
    assert_none("imports that violate the layering", &violations);
}

#[test]
fn every_crate_is_in_layer_table() {
    let root = root();
    let mut violations = Vec::new();
    for layer in ["host/core", "host/adapters", "host/drivers"] {
        for entry in fs::read_dir(root.join(layer)).expect("a layer directory") {
            let path = entry.expect("readable").path();
            let name = path.strip_prefix(&root).expect("inside").display().to_string();
            if path.join("Cargo.toml").exists()
                && !LAYERS.iter().any(|(crate_dir, _)| *crate_dir == name)
            {
                violations.push(name);
            }
        }
    }
    assert_none("crates missing from the layer table", &violations);
}

/// A path must name its module right after `crate::`. A re-export of the crate's root, a group in
/// braces and a `super::` that reaches the root would all hide a cycle.
#[test]
fn kernel_modules_import_only_lower_modules() {
    let rank = |path: &str| {
        let module = path.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
        KERNEL_MODULES.iter().position(|known| *known == module)
    };
    let mut violations = Vec::new();
    for (name, text) in all_sources() {
        let Some(path) = name.strip_prefix("host/core/kernel/src/") else { continue };
        if path == "lib.rs" || path.starts_with("kernel") {
            continue;
        }
        let Some(own) = rank(path) else {
            violations.push(format!("{name}: not in KERNEL_MODULES"));
            continue;
        };
        let to_root = "super::".repeat(path.split('/').count());
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for (number, line) in (1..).zip(code.lines().map(str::trim)) {
            let mut imports = line.split("crate::").skip(1).map(rank);
            let is_upward = imports.any(|other| other.is_none_or(|other| other > own));
            if (is_upward || line.contains(&to_root)) && !line.starts_with("//") {
                violations.push(format!("{name}:{number}: {line}"));
            }
        }
    }
    assert_none("kernel imports that could form a cycle", &violations);
}

const LEDGER: &str = "host/core/ledger/src/";

/// The files below `folder` without their tests, each with its path from there.
fn sources_below(folder: &str) -> Vec<(String, String)> {
    let without_tests = |(name, text): (String, String)| {
        let path = name.strip_prefix(folder)?;
        let is_test = path.split(['/', '.']).any(|segment| segment == "tests");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        (!is_test).then(|| (path.to_owned(), code.to_owned()))
    };
    all_sources().into_iter().filter_map(without_tests).collect()
}

/// The paths in a line of `module` that start with `crate::`, `super::` or `self::`, as paths from
/// the crate's root. A group in braces or a glob ends its path with an empty segment.
fn absolute_paths<'a>(line: &'a str, module: &[&'a str]) -> Vec<Vec<&'a str>> {
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut paths = Vec::new();
    for word in line.split(|c| !is_in_path(c)) {
        let is_visibility = line.contains(&format!("pub(in {word})"));
        let is_anchored = ["crate::", "super::", "self::"].iter().any(|it| word.starts_with(it));
        if is_visibility || !is_anchored {
            continue;
        }

        let mut path = module.to_vec();
        for segment in word.split("::") {
            match segment {
                "crate" => path.clear(),
                "super" => _ = path.pop(),
                "self" => {}
                name => path.push(name),
            }
        }
        paths.push(path);
    }
    paths
}

/// The imports among the children of a crate's module `parent` that do not follow `order`.
///
/// A path that names no child right after `parent` counts as an import of `parent` itself, because
/// a re-export or a group in braces could hide a cycle. That is `mod` if `order` lists it, and
/// otherwise a violation. An entry of `order` may name a module in a folder, as `folder/module`.
fn upward_imports(crate_sources: &str, parent: &[&str], order: &[&str]) -> Vec<String> {
    let order: Vec<Vec<&str>> = order.iter().map(|known| known.split('/').collect()).collect();
    let rank = |path: &[&str]| order.iter().position(|known| path.starts_with(known));
    let is_folder = |path: &[&str]| order.iter().any(|known| known.starts_with(path));

    let mut violations = Vec::new();
    for (file, code) in sources_below(crate_sources) {
        let segments: Vec<&str> = file.trim_end_matches(".rs").split('/').collect();
        let Some(child @ [_, ..]) = segments.strip_prefix(parent) else { continue };
        if file == "lib.rs" {
            continue;
        }
        // A folder's own file only declares its modules, so it has the lowest rank.
        let Some(own) = rank(child).or_else(|| is_folder(child).then_some(0)) else {
            violations.push(format!("{file}: not in the order of its modules"));
            continue;
        };

        let module = segments.strip_suffix(&["mod"]).unwrap_or(&segments);
        let is_upward = |path: &Vec<&str>| {
            let Some(inside) = path.strip_prefix(parent) else { return false };
            let other = rank(inside).or_else(|| rank(&["mod"]));
            other.is_none_or(|other| other > own)
        };
        for (number, line) in (1..).zip(code.lines().map(str::trim)) {
            if !line.starts_with("//") && absolute_paths(line, module).iter().any(is_upward) {
                violations.push(format!("{file}:{number}: {line}"));
            }
        }
    }
    violations
}

#[test]
fn ledger_modules_import_only_lower_modules() {
    let violations = upward_imports(LEDGER, &[], LEDGER_MODULES);
    assert_none("ledger imports that could form a cycle", &violations);
}

#[test]
fn shard_parts_import_only_lower_parts() {
    let violations = upward_imports(LEDGER, &["shard"], SHARD_MODULES);
    assert_none("imports in the ledger's shard that could form a cycle", &violations);
}

#[test]
fn system_parts_import_only_lower_parts() {
    let violations = upward_imports(LEDGER, &["system"], SYSTEM_MODULES);
    assert_none("imports in the ledger's system that could form a cycle", &violations);
}

#[test]
fn agent_modules_import_only_lower_modules() {
    let violations = upward_imports("host/adapters/wasm/src/", &["agent"], AGENT_MODULES);
    assert_none("imports in the WASM host's agent that could form a cycle", &violations);
}

/// Whether a line names a level below [`LEVEL_NAMED_MIN`], by one of the ledger's constants or by a
/// number, as in `feature_level() >= 26` or "requires feature level 26".
fn names_old_level(line: &str) -> bool {
    let is_current = |name: &str| CURRENT_LEVELS.iter().any(|current| name.starts_with(current));
    if !line.split("FEATURE_LEVEL_").skip(1).all(is_current) {
        return true;
    }

    let line = line.to_lowercase().replace(['_', '-'], " ");
    let mentions =
        ["feature level", "featurelevel", "knows level", "supported level", ".supports("];
    let mut after_mentions = mentions.into_iter().flat_map(|mention| line.split(mention).skip(1));
    after_mentions.any(|rest| {
        let rest =
            rest.trim_start_matches(|c| " ()<>=!:\"".contains(c)).trim_start_matches("some(");
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        digits.parse::<u32>().is_ok_and(|level| (1..LEVEL_NAMED_MIN).contains(&level))
    })
}

#[test]
fn only_the_ledger_and_the_migrations_name_an_old_level() {
    for line in ["cx.supports(26)", "level >= FEATURE_LEVEL_BLOBS", "/// Needs feature level 27."] {
        assert!(names_old_level(line), "{line}");
    }

    let mut violations = Vec::new();
    for (name, text) in all_sources() {
        if OLD_LEVEL_OWNERS.iter().any(|owner| name.starts_with(owner)) {
            continue;
        }
        let lines = (1..).zip(text.lines()).filter(|(_number, line)| names_old_level(line));
        violations.extend(lines.map(|(number, line)| format!("{name}:{number}: {}", line.trim())));
    }
    assert_none("feature levels at which no node serves, or that every node has", &violations);
}

/// A search for a phrase in the usual names of an error's text. The simulator's checkers are tests.
#[test]
fn error_text_is_matched_in_one_module() {
    let texts = ["detail", "reason", "error", "why", "title", "message", "to_string()"];
    let searches = [".contains(", ".starts_with(", ".ends_with("];
    let searches_text = |line: &str| {
        let calls = texts.iter().flat_map(|text| searches.map(|search| format!("{text}{search}")));
        let mut arguments = calls.filter_map(|call| Some(line.split_once(&call)?.1));
        // A character, and the messages of the HTTP library and wasmtime, are not our errors' wording.
        let foreign = ["'", "\"invalid HTTP", "\"fuel allocated", "\"component model async"];
        arguments.any(|it| !foreign.iter().any(|ok| it.starts_with(ok)))
    };

    let mut violations = Vec::new();
    for (file, code) in sources_below("host/") {
        if !file.starts_with("drivers/sim/") && !STORED_WORDING.ends_with(&file) {
            let lines = (1..).zip(code.lines()).filter(|(_number, line)| searches_text(line));
            violations.extend(lines.map(|(number, line)| format!("{file}:{number}: {line}")));
        }
    }
    assert_none("matches on an error's text; give the error an `ErrorCode`", &violations);
}

#[test]
fn state_machines_are_implemented_in_few_files() {
    let sources = sources_below(LEDGER);
    for machine in ["Shard", "System"] {
        let implements = |line: &str| {
            let head = line.trim_start().strip_prefix("impl").and_then(|it| it.split('{').next());
            head.is_some_and(|head| head.trim_end().rsplit([' ', ':']).next() == Some(machine))
        };
        let files = sources.iter().filter(|(_file, code)| code.lines().any(implements));
        let files: Vec<_> = files.map(|(file, _code)| file).collect();

        assert!(
            (1..=STATE_MACHINE_FILES_MAX).contains(&files.len()),
            "`impl {machine}` must be in 1 to {STATE_MACHINE_FILES_MAX} files, but is in {files:?}"
        );
    }
}

#[test]
fn external_libraries_stay_in_their_crates() {
    let mut violations = Vec::new();
    for (crate_dir, _allowed) in LAYERS {
        let manifest = manifest(crate_dir);
        let package = manifest["package"]["name"].as_str().expect("a name");
        let short = package.trim_start_matches("quorate-");
        for name in dependencies(crate_dir) {
            if let Some((_, owners)) = EXTERNAL.iter().find(|(library, _)| *library == name)
                && !owners.contains(&short)
            {
                violations.push(format!("{crate_dir} names {name}"));
            }
        }
    }
    assert_none("external libraries outside their crates", &violations);
}

/// The files of the ledger that refuse as full, and leave the usage to another file or need none.
const LIMITS_WITHOUT_USAGE: &[&str] = &[
    // Namespaces' caps, which `views/stores.rs` reports.
    "caps.rs",
    "ledger.rs",
    // Reported by `kv/caps.rs` and `shard/tasks.rs`.
    "kv/mod.rs",
    "shard/journals/large_values.rs",
    "shard/journals/space.rs",
    // The disks, which `doctor` and the metrics report for each node.
    "query/disk_space.rs",
    // Limits on one agent's keys, and on one role.
    "kv/quota.rs",
    "system/agents/standby.rs",
];

#[test]
fn every_store_that_can_fill_reports_its_usage() {
    let refuses = |line: &str| line.contains("RequestError::Full {") && !line.contains("..");
    let is_silent = |(file, code): &(String, String)| {
        code.lines().any(refuses)
            && !code.contains("Store::")
            && !LIMITS_WITHOUT_USAGE.iter().any(|known| file.ends_with(known))
    };
    let files = sources_below(LEDGER).into_iter().filter(is_silent);
    let files: Vec<_> = files.map(|(file, _code)| file).collect();
    assert_none("limits without a row in the ledger's `stores.rs`", &files);
}

#[test]
fn files_are_short() {
    let too_long = |(name, text): &(String, String)| {
        let tests = text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len());
        let lines = text[..tests].lines().count();
        let is_test =
            name.contains("/tests/") || name.starts_with("tests/") || name.ends_with("tests.rs");
        (lines > LINES_MAX && !is_test).then(|| format!("{name}: {lines} lines"))
    };
    let violations: Vec<_> = all_sources().iter().filter_map(too_long).collect();
    assert_none("files of more than 500 lines without tests", &violations);
}

#[test]
fn names_avoid_banned_suffixes() {
    let mut violations = Vec::new();
    for (name, text) in all_sources() {
        if name.starts_with(LIBP2P_CRATE) {
            continue;
        }
        let stem = name.rsplit('/').next().unwrap_or_default().trim_end_matches(".rs");
        if BANNED.contains(&stem) {
            violations.push(name.clone());
        }
        for (number, line) in (1..).zip(text.lines()) {
            if name.starts_with("plugins/") && line.trim().starts_with(WIT_RESOURCE) {
                continue;
            }
            let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub"));
            let Some("struct" | "enum" | "trait" | "type" | "mod") = words.next() else { continue };
            let ident = words.next().unwrap_or_default().to_lowercase();
            let ident: String =
                ident.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            if BANNED.iter().any(|banned| ident.ends_with(banned)) || ident.ends_with("impl") {
                violations.push(format!("{name}:{number}: {ident}"));
            }
        }
    }
    assert_none("banned names", &violations);
}

/// The source lines that contain any of these words.
fn lines_with(words: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for (name, text) in all_sources() {
        for (number, line) in (1..).zip(text.lines()) {
            if words.iter().any(|word| line.contains(word)) {
                found.push(format!("{name}:{number}: {}", line.trim()));
            }
        }
    }
    found
}

#[test]
fn no_placeholders_remain() {
    // Split, so that this file does not match itself.
    let leftovers = [concat!("tod", "o!("), concat!("unimpl", "emented!("), concat!("FIX", "ME")];
    assert_none("leftovers", &lines_with(&leftovers));
}

/// A test may leave the default tier only if `.ci/run` or a suite of `.ci/soak` runs it.
#[test]
fn every_ignored_test_runs_in_ci_or_in_a_soak_suite() {
    let soak = fs::read_to_string(root().join(".ci/soak")).expect("the soak script");
    let mut violations = lines_with(&[concat!("#[ig", "nore")]);
    violations.retain(|line| {
        if line.ends_with("\"runs optimised in .ci/run\"]") {
            return !line.starts_with("host/drivers/sim/tests/seeds");
        }

        let Some((_, suite)) = line.split_once("\"soak suite: ") else { return true };
        let suite = suite.trim_end_matches("\"]");
        // Each suite selects its ignored tests by test program, and then by module.
        let location = match suite {
            "seeds" => "host/drivers/sim/tests/seeds",
            "processes" => "tests/processes/",
            "toolchains" => "tests/processes/cli/plugins",
            "upgrade" if line.contains("/rolling_upgrade") => "tests/processes/",
            _ => return true,
        };
        !line.starts_with(location) || !soak.contains(&format!("suite_{suite}()"))
    });
    assert_none("ignored tests that no script runs", &violations);
}

/// Assertions must hold in production, and test builds omit debug assertions too.
#[test]
fn no_debug_assertions() {
    let macros = ["", "_eq", "_ne"].map(|kind| format!("debug_assert{kind}!"));
    let found = lines_with(&macros.each_ref().map(String::as_str));
    assert_none("debug assertions", &found);
}

/// The WIT comments are a plugin author's only reference.
#[test]
fn every_wit_function_is_documented() {
    let mut files = Vec::new();
    for package in fs::read_dir(root().join("wit")).expect("the wit directory") {
        let package = package.expect("readable").path();
        files.extend(fs::read_dir(package).into_iter().flatten().flatten());
    }
    let (mut functions, mut undocumented) = (0, Vec::new());
    for file in files {
        let text = fs::read_to_string(file.path()).expect("readable");
        let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
        for (at, line) in lines.iter().enumerate() {
            if line.contains("func(") && !line.starts_with("//") {
                functions += 1;
                if at == 0 || !lines[at - 1].starts_with("///") {
                    undocumented.push(format!("{}:{}: {line}", file.path().display(), at + 1));
                }
            }
        }
    }
    assert!(functions > 30, "{functions} functions were found");
    assert_none("undocumented WIT functions", &undocumented);
}

#[test]
fn top_level_entries_are_fixed() {
    let mut violations = Vec::new();
    for entry in fs::read_dir(root()).expect("the root") {
        let name = entry.expect("readable").file_name().to_string_lossy().into_owned();
        if !name.starts_with('.')
            && !TOP.contains(&name.as_str())
            && !TOP_EXTRA.contains(&name.as_str())
        {
            violations.push(name);
        }
    }
    assert_none("at the top level", &violations);
}
