//! The files of a new plugin project, and those that a build adds, embedded from `plugins/` and `wit/`.

use super::project::{Lang, World};

/// The placeholder for the plugin's name in the templates.
pub(super) const NAME: &str = "my-plugin";

pub(super) const GITIGNORE: &str = "/target/\n/*.wasm\n/*.key\n__pycache__/\nnode_modules/\n";

pub(super) const HTTP_WORLD: &str = include_str!("../../../../plugins/runtime/http.wit");

/// A path relative to the project, and the file's contents.
type TemplateFile = (&'static str, &'static str);

macro_rules! template {
    ($folder:literal: $($file:literal),+) => {
        &[$((
            $file,
            include_str!(concat!("../../../../plugins/templates/", $folder, "/", $file)),
        )),+]
    };
}

macro_rules! contract {
    ($($file:literal from $path:literal),+) => {
        &[$((concat!("wit/", $file), include_str!(concat!("../../../../wit/", $path)))),+]
    };
}

macro_rules! sourced {
    ($($file:literal from $path:literal),+) => {
        &[$(($file, include_str!(concat!("../../../../plugins/", $path)))),+]
    };
}

/// The project gets its own copy of the SDK's balancer API. Under `target/runtime`, the copy would
/// be missing for a plain `cargo test` and after `cargo clean`.
const RUST_BALANCER: &[TemplateFile] = sourced!(
    "README.md" from "templates/rust/balancer/README.md",
    "Cargo.toml" from "templates/rust/balancer/Cargo.toml",
    "src/lib.rs" from "templates/rust/balancer/src/lib.rs",
    "sdk/Cargo.toml" from "runtime/rust/Cargo.toml",
    "sdk/src/lib.rs" from "runtime/rust/src/lib.rs",
    "sdk/src/config.rs" from "sdk/src/config.rs",
    "sdk/src/splitmix.rs" from "sdk/src/splitmix.rs",
    "sdk/src/routing.rs" from "sdk/src/routing.rs",
    "sdk/src/routing/component.rs" from "sdk/src/routing/component.rs",
    "sdk/src/routing/decision.rs" from "sdk/src/routing/decision.rs",
    "sdk/src/routing/endpoint.rs" from "sdk/src/routing/endpoint.rs",
    "sdk/src/routing/pool.rs" from "sdk/src/routing/pool.rs",
    "sdk/src/routing/prefix_cache.rs" from "sdk/src/routing/prefix_cache.rs",
    "sdk/src/routing/prefix_cache/popularity.rs" from "sdk/src/routing/prefix_cache/popularity.rs",
    "sdk/src/routing/prefix_cache/tests.rs" from "sdk/src/routing/prefix_cache/tests.rs",
    "sdk/src/routing/select.rs" from "sdk/src/routing/select.rs",
    "sdk/src/routing/testing.rs" from "sdk/src/routing/testing.rs",
    "sdk/src/routing/work.rs" from "sdk/src/routing/work.rs"
);

pub(super) fn files(lang: Lang, world: World) -> &'static [TemplateFile] {
    match (lang, world) {
        (Lang::Rust, World::Balancer) => RUST_BALANCER,
        (Lang::Rust, World::Agent) => {
            template!("rust/agent": "README.md", "Cargo.toml", "src/lib.rs")
        }
        (Lang::Js, World::Balancer) => template!(
            "js/balancer": "README.md", "package.json", "policy.js", "policy.test.js", "routing.js",
            "balancing.js"
        ),
        (Lang::Js, World::Agent) => template!(
            "js/agent": "README.md", "package.json", "working.js", "shout.js", "shout.test.js"
        ),
        (Lang::Ts, World::Agent) => template!(
            "ts/agent": "README.md", "package.json", "tsconfig.json", "quorate.d.ts", "working.ts",
            "shout.ts", "shout.test.ts"
        ),
        // A policy is not bundled, so nothing would remove its types.
        (Lang::Ts, World::Balancer | World::Failure) => &[],
        (Lang::Python, World::Balancer) => template!(
            "python/balancer": "README.md", "policy.py", "test_policy.py", "routing.py",
            "balancing.py"
        ),
        (Lang::Python, World::Agent) => {
            template!("python/agent": "README.md", "working.py", "shout.py", "test_shout.py")
        }
        (Lang::C, World::Balancer) => template!(
            "c/balancer": "README.md", "policy.c", "test_policy.c", "routing.h", "routing.c",
            "balancing.c"
        ),
        (Lang::C, World::Agent) => template!(
            "c/agent": "README.md", "working.c", "shout.h", "shout.c", "test_shout.c"
        ),
        (Lang::Rust, World::Failure) => {
            template!("rust/failure": "README.md", "Cargo.toml", "src/lib.rs", "src/retries.rs")
        }
        (Lang::Js, World::Failure) => template!(
            "js/failure": "README.md", "package.json", "handling.js", "retries.js", "retries.test.js"
        ),
        (Lang::Python, World::Failure) => {
            template!("python/failure": "README.md", "handling.py", "retries.py", "test_retries.py")
        }
        (Lang::C, World::Failure) => template!(
            "c/failure": "README.md", "handling.c", "retries.h", "retries.c", "test_retries.c"
        ),
        (Lang::Go, World::Balancer) => template!(
            "go/balancer": "README.md", "go.mod", "policy.go", "policy_test.go", "routing.go",
            "balancing.go"
        ),
        (Lang::Go, World::Agent) => template!(
            "go/agent": "README.md", "go.mod", "working.go", "shout.go", "shout_test.go"
        ),
        (Lang::Go, World::Failure) => template!(
            "go/failure": "README.md", "go.mod", "handling.go", "retries.go", "retries_test.go"
        ),
    }
}

/// The files that every build writes to `target/runtime`, so that old projects get them too.
pub(super) fn runtime(lang: Lang) -> &'static [TemplateFile] {
    match lang {
        Lang::Rust => &[],
        Lang::Js | Lang::Ts => template!(
            "../runtime/js": "agent.js", "build.mjs", "console.js", "event-loop.js", "fetch.js",
            "process.js", "random.js", "stack.js", "text.js", "unsigned.mjs", "wasi.wit", "web.js"
        ),
        Lang::Python => template!(
            "../runtime/python": "quorate_agent.py", "quorate_runtime/__init__.py",
            "quorate_runtime/archive.py", "quorate_runtime/event_loop.py",
            "quorate_runtime/exchange.py", "quorate_runtime/hooks.py",
            "quorate_runtime/http_client.py", "quorate_runtime/httpx_transport.py",
            "quorate_runtime/native.py", "quorate_runtime/stdlib.py", "quorate_runtime/tls.py",
            "quorate_runtime/aiohttp_transport.py", "quorate_runtime/wire.py"
        ),
        Lang::C => template!("../runtime/c": "start.c"),
        Lang::Go => template!(
            "../runtime/go": "_std/http.go", "_std/main.go", "_std/net.go", "_std/runtime.go",
            "go.mod", "wasihttp/errors.go", "wasihttp/poll.go", "wasihttp/request.go",
            "wasihttp/response.go", "wit/runtime/runtime.go", "wit/types/types.go"
        ),
    }
}

/// The WIT files in the layout that every toolchain expects: the package, with its `deps`.
pub(super) fn wit(world: World) -> &'static [TemplateFile] {
    match world {
        World::Balancer => contract!(
            "balancing.wit" from "balancer/balancing.wit",
            "deps/common/types.wit" from "common/types.wit"
        ),
        World::Failure => contract!(
            "handling.wit" from "failure/handling.wit",
            "deps/common/types.wit" from "common/types.wit"
        ),
        World::Agent => contract!(
            "workflow.wit" from "workflow/workflow.wit",
            "deps/replay/replay.wit" from "replay/replay.wit",
            "deps/session/session.wit" from "session/session.wit",
            "deps/metrics/metrics.wit" from "metrics/metrics.wit",
            "deps/actions/actions.wit" from "actions/actions.wit",
            "deps/cluster/cluster.wit" from "cluster/cluster.wit",
            "deps/agent/working.wit" from "agent/working.wit",
            "deps/host/grants.wit" from "host/grants.wit",
            "deps/common/types.wit" from "common/types.wit"
        ),
    }
}
