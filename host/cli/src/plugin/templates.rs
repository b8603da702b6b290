//! The files of a new plugin project, and those that a build adds, embedded from `plugins/` and `wit/`.

use super::project::{Lang, World};

/// The placeholder for the plugin's name in the templates.
pub(super) const NAME: &str = "my-plugin";

pub(super) const GITIGNORE: &str = "/target/\n/*.wasm\n/*.key\n__pycache__/\nnode_modules/\n";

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

pub(super) fn files(lang: Lang, world: World) -> &'static [TemplateFile] {
    match (lang, world) {
        (Lang::Rust, World::Balancer) => {
            template!("rust/balancer": "README.md", "Cargo.toml", "src/lib.rs", "src/fewest.rs")
        }
        (Lang::Rust, World::Agent) => {
            template!("rust/agent": "README.md", "Cargo.toml", "src/lib.rs")
        }
        (Lang::Js, World::Balancer) => template!(
            "js/balancer": "README.md", "package.json", "balancing.js", "fewest.js", "fewest.test.js"
        ),
        (Lang::Js, World::Agent) => template!(
            "js/agent": "README.md", "package.json", "working.js", "shout.js", "shout.test.js"
        ),
        (Lang::Python, World::Balancer) => {
            template!("python/balancer": "README.md", "balancing.py", "fewest.py", "test_fewest.py")
        }
        (Lang::Python, World::Agent) => {
            template!("python/agent": "README.md", "working.py", "shout.py", "test_shout.py")
        }
        (Lang::C, World::Balancer) => template!(
            "c/balancer": "README.md", "balancing.c", "fewest.h", "fewest.c", "test_fewest.c"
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
            "go/balancer": "README.md", "go.mod", "balancing.go", "fewest.go", "fewest_test.go"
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
        Lang::Js => template!(
            "../runtime/js": "agent.js", "build.mjs", "console.js", "event-loop.js", "fetch.js",
            "process.js", "random.js", "stack.js", "text.js", "wasi.wit", "web.js"
        ),
        Lang::Python => template!("../runtime/python": "quorate_agent.py"),
        Lang::C => template!("../runtime/c": "start.c"),
        Lang::Go => {
            template!("../runtime/go": "go.mod", "wit/runtime/runtime.go", "wit/types/types.go")
        }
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
            "deps/actions/actions.wit" from "actions/actions.wit",
            "deps/cluster/cluster.wit" from "cluster/cluster.wit",
            "deps/agent/working.wit" from "agent/working.wit",
            "deps/host/grants.wit" from "host/grants.wit",
            "deps/common/types.wit" from "common/types.wit"
        ),
    }
}
