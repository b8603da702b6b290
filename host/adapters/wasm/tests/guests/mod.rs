//! Test guests: core modules in WebAssembly text, wrapped as components by wit-component. Each
//! scenario replaces one function body and leaves the rest well behaved.

#![allow(dead_code, reason = "each test binary uses its own part of the cast")]
#![allow(clippy::unwrap_used, reason = "a guest that cannot be made is a failed test")]

pub(crate) mod corpus;
#[path = "../../rust_targets.rs"]
mod rust_targets;
pub(crate) mod source;
pub(crate) mod wasi;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

pub(crate) fn text(component: &str) -> Vec<u8> {
    wat::parse_str(component).unwrap()
}

/// Finds the workspace's `wit` directory from whichever package includes this file.
fn wit() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().map(|folder| folder.join("wit")).find(|wit| wit.is_dir()).unwrap()
}

fn package(folder: &Path) -> String {
    // The first file by name is enough: `worker` also has `tcp.wit`, which no guest here imports.
    let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    std::fs::read_to_string(files.min().unwrap()).unwrap()
}

/// Returns the directory of an older or hypothetical future version of the WIT packages.
fn other_wit(which: &str) -> PathBuf {
    wit().with_file_name("host/adapters/wasm/tests/wit").join(which)
}

fn wrap(core: &str, packages: &[String], world: &str) -> Vec<u8> {
    let mut resolve = Resolve::default();
    let packages: Vec<_> =
        packages.iter().map(|text| resolve.push_str("package.wit", text).unwrap()).collect();
    let world = resolve.select_world(&packages, Some(world)).unwrap();
    let mut module = wat::parse_str(core).unwrap();
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    ComponentEncoder::default().module(&module).unwrap().encode().unwrap()
}

/// Builds a module with memory, a bump allocator that every call resets, and a name at address 64.
fn core(name: &str, imports: &str, memory_pages: u32, rest: &str) -> String {
    format!(
        r#"(module {imports}
        (memory (export "memory") {memory_pages})
        (global $bump (mut i32) (i32.const 4096))
        (data (i32.const 64) "{name}")
        (func $reset (global.set $bump (i32.const 4096)))
        (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
          (local $at i32)
          (local.set $at (i32.and (i32.add (global.get $bump) (i32.const 7)) (i32.const -8)))
          (global.set $bump (i32.add (local.get $at) (local.get 3)))
          (block $fits
            (loop $more
              (br_if $fits (i32.le_u (global.get $bump) (i32.mul (memory.size) (i32.const 65536))))
              (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))
              (unreachable)))
          (local.get $at))
        {rest})"#
    )
}

/// Name, export, signature and body of each well-behaved function. Results are at address 128.
const FUNCTIONS: [(&str, &str, &str, &str); 9] = [
    ("describe", "describe", "(result i32)", ""),
    ("open", "[static]pool.open", "(param i32 i32 i64) (result i32)", OPENED),
    ("restore", "[static]pool.restore", "(param i32 i32 i64 i32 i64 i32 i32) (result i32)", OPENED),
    ("replace", "[method]pool.replace", "(param i32 i64 i32 i32 i32 i32) (result i32)", REMEMBER),
    ("patch", "[method]pool.patch", "(param i32 i32 i32 i32 i32 i32) (result i32)", TAKEN),
    ("pick", "[method]pool.pick", "(param i32 i64 i32) (result i32)", LOWEST),
    ("pick-batch", "[method]pool.pick-batch", "(param i32 i64 i32) (result i32)", MANY),
    ("observe", "[method]pool.observe", "(param i32 i32 i32 i32 i32 i32 i32)", ""),
    ("save", "[method]pool.save", "(param i32) (result i32)", SAVED),
];

const TAKEN: &str = "(i32.store8 (i32.const 128) (i32.const 0)) (i32.const 128)";

const OPENED: &str = "(i32.store8 (i32.const 128) (i32.const 0))
    (i32.store offset=8 (i32.const 128) (call $new (i32.const 1))) (i32.const 128)";

const REMEMBER: &str = "(global.set $count (local.get 3))
    (if (local.get 3) (then (global.set $lowest (i32.load (local.get 2)))))
    (i32.store8 (i32.const 128) (i32.const 0)) (i32.const 128)";

const LOWEST: &str = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
    (i32.store offset=4 (i32.const 128) (global.get $lowest)) (i32.const 128)";

const MANY: &str = "(i32.store (i32.const 128) (i32.const 1024))
    (i32.store offset=4 (i32.const 128)
      (select (local.get 2) (i32.const 0) (global.get $count)))
    (loop $more
      (if (local.get 2) (then
        (local.set 2 (i32.sub (local.get 2) (i32.const 1)))
        (i32.store (i32.add (i32.const 1024) (i32.shl (local.get 2) (i32.const 2)))
          (global.get $lowest))
        (br $more))))
    (i32.const 128)";

const SAVED: &str = "(i32.store8 (i32.const 128) (i32.const 0))
    (i32.store offset=8 (i32.const 128) (i32.const 7))
    (i64.store offset=16 (i32.const 128) (i64.const 0))
    (i32.store offset=24 (i32.const 128) (i32.const 0))
    (i32.store offset=28 (i32.const 128) (i32.const 0)) (i32.const 128)";

/// Builds a policy that by default picks the lowest slot, ignores observations and saves nothing.
pub(crate) struct PolicyGuest {
    name: &'static str,
    memory_pages: u32,
    features: &'static [&'static str],
    max_batch: u32,
    extra: String,
    bodies: BTreeMap<&'static str, String>,
}

impl PolicyGuest {
    pub(crate) fn named(name: &'static str) -> Self {
        Self {
            name,
            memory_pages: 2,
            features: &[],
            max_batch: 64,
            extra: String::new(),
            bodies: BTreeMap::new(),
        }
    }

    /// Replaces the body of `describe`, `open`, `replace`, `pick`, `pick-batch`, `observe` or `save`.
    pub(crate) fn body(mut self, function: &'static str, instructions: &str) -> Self {
        self.bodies.insert(function, instructions.to_owned());
        self
    }

    /// Prepends instructions to the well-behaved body of `function`.
    pub(crate) fn before(self, function: &'static str, instructions: &str) -> Self {
        let well_behaved = FUNCTIONS.iter().find(|(name, ..)| *name == function).unwrap().3;
        self.body(function, &format!("{instructions} {well_behaved}"))
    }

    pub(crate) fn memory_pages(mut self, pages: u32) -> Self {
        self.memory_pages = pages;
        self
    }

    pub(crate) fn features(mut self, features: &'static [&'static str]) -> Self {
        self.features = features;
        self
    }

    pub(crate) fn max_batch(mut self, max_batch: u32) -> Self {
        self.max_batch = max_batch;
        self
    }

    pub(crate) fn extra(mut self, fields: &str) -> Self {
        self.extra.push_str(fields);
        self
    }

    fn describe(&self) -> String {
        let mut stores = String::new();
        let mut at = 512;
        for (index, feature) in (0_u32..).zip(self.features) {
            let (pair, length) = (256 + 8 * index, feature.len());
            for byte in feature.bytes() {
                stores += &format!("(i32.store8 (i32.const {at}) (i32.const {byte}))");
                at += 1;
            }
            let start = at - u32::try_from(length).unwrap();
            stores += &format!("(i32.store (i32.const {pair}) (i32.const {start}))");
            stores += &format!("(i32.store offset=4 (i32.const {pair}) (i32.const {length}))");
        }
        format!(
            "{stores}
            (i32.store (i32.const 128) (i32.const 64))
            (i32.store (i32.const 132) (i32.const {name}))
            (i32.store (i32.const 136) (i32.const 7))
            (i32.store (i32.const 148) (i32.const 256))
            (i32.store (i32.const 152) (i32.const {features}))
            (i32.store (i32.const 156) (i32.const {batch}))
            (i32.const 128)",
            name = self.name.len(),
            features = self.features.len(),
            batch = self.max_batch,
        )
    }

    pub(crate) fn component(self) -> Vec<u8> {
        let describe = self.describe();
        let mut rest = self.extra.clone();
        rest += "(global $count (mut i32) (i32.const 0)) (global $lowest (mut i32) (i32.const 0))";
        let balancing = "quorate:balancer/balancing@0.1.0";
        for (name, export, signature, default) in FUNCTIONS {
            let default = if name == "describe" { &describe } else { default };
            let body = self.bodies.get(name).map_or(default, String::as_str);
            rest += &format!(
                "(func ${name} (export \"{balancing}#{export}\") {signature} (call $reset) {body})"
            );
        }
        let imports = format!(
            r#"(import "[export]{balancing}" "[resource-new]pool"
                (func $new (param i32) (result i32)))"#
        );
        let core = core(self.name, &imports, self.memory_pages, &rest);
        let balancer = include_str!("../../src/policy/abi/v0_1.wit").to_owned();
        wrap(&core, &[package(&wit().join("common")), balancer], "quorate:balancer/policy")
    }
}

/// Builds an agent with the given imports and `handle` body.
///
/// The body leaves the address of its result on the stack; `$inline` builds a result from (address,
/// length). The parameters are: 0 kind, 1–2 id, 3 attempt, 4–5 capability, 6–7 content type, 8
/// input variant, 9–10 bytes or digest, 11 size, 12–13 trace.
pub(crate) fn agent(imports: &[&str], handle: &str) -> Vec<u8> {
    let packages = ["common", "host", "agent"].map(|folder| package(&wit().join(folder)));
    wrap(&agent_core(imports, handle), &packages, "quorate:agent/agent")
}

/// An agent that reports a metric and echoes its input. The name is the input, and the value is its
/// length, or NaN if that is 1. The attempt number says how often the report has the metric.
pub(crate) fn reporting_agent() -> Vec<u8> {
    let handle = "(loop $more
          (i32.store offset=1024 (local.get $spare) (local.get 9))
          (i32.store offset=1028 (local.get $spare) (local.get 10))
          (f64.store offset=1032 (local.get $spare) (select (f64.const nan)
            (f64.convert_i32_u (local.get 10)) (i32.eq (local.get 10) (i32.const 1))))
          (local.set $spare (i32.add (local.get $spare) (i32.const 16)))
          (br_if $more (i32.lt_u (local.get $spare) (i32.mul (local.get 3) (i32.const 16)))))
        (call $report (i32.const 1024) (local.get 3) (i32.const 256))
        (if (i32.load8_u (i32.const 256)) (then (return (i32.const 256))))
        (call $inline (local.get 9) (local.get 10))";
    let world = "package test:guest; world reporting {
        include quorate:agent/agent@0.1.0;
        import quorate:metrics/metrics@0.1.0;
    }";

    let folders = ["common", "host", "agent", "metrics"];
    let mut packages = folders.map(|folder| package(&wit().join(folder))).to_vec();
    packages.push(world.to_owned());
    wrap(&agent_core(&["report"], handle), &packages, "test:guest/reporting")
}

/// An agent that passes admission, whose clock stands at 0, and traps at every real start.
pub(crate) fn agent_crashing_at_start() -> Vec<u8> {
    let header = r#"#describe") (result i32)"#;
    let trap = format!("{header} (if (i64.ne (call $now) (i64.const 0)) (then unreachable))");
    let packages = ["common", "host", "agent"].map(|folder| package(&wit().join(folder)));
    let core = agent_core(&["now"], "(call $internal)").replace(header, &trap);
    wrap(&core, &packages, "quorate:agent/agent")
}

/// An agent with the capabilities `dig` and `digger`, which answers all work with its name.
pub(crate) fn agent_with_two_capabilities() -> Vec<u8> {
    let one = "(i32.store (i32.const 140) (i32.const 1))";
    let two = "(i32.store (i32.const 140) (i32.const 2))
        (i32.store (i32.const 152) (i32.const 64))
        (i32.store (i32.const 156) (i32.const 6))";
    let packages = ["common", "host", "agent"].map(|folder| package(&wit().join(folder)));
    let core = agent_core(&[], "(call $inline (i32.const 64) (i32.const 6))").replace(one, two);
    wrap(&core, &packages, "quorate:agent/agent")
}

fn agent_core(imports: &[&str], handle: &str) -> String {
    let api = "quorate:agent/working@0.1.0";
    let rest = format!(
        r#"(global $calls (mut i32) (i32.const 0))
        (data (i32.const 80) "dig")
        (func $inline (param i32 i32) (result i32)
          (i32.store8 (i32.const 256) (i32.const 0))
          (i32.store8 (i32.const 264) (i32.const 0))
          (i32.store (i32.const 272) (local.get 0))
          (i32.store (i32.const 276) (local.get 1))
          (i32.const 256))
        (func $internal (result i32)
          (i32.store8 (i32.const 256) (i32.const 1))
          (i32.store8 (i32.const 264) (i32.const 4))
          (i32.store (i32.const 272) (i32.const 64))
          (i32.store (i32.const 276) (i32.const 6))
          (i32.const 256))
        (func (export "{api}#describe") (result i32)
          (i32.store (i32.const 128) (i32.const 64))
          (i32.store (i32.const 132) (i32.const 6))
          (i32.store (i32.const 136) (i32.const 144))
          (i32.store (i32.const 140) (i32.const 1))
          (i32.store (i32.const 144) (i32.const 80))
          (i32.store (i32.const 148) (i32.const 3))
          (i32.const 128))
        (func (export "{api}#handle")
          (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32 i32 i64 i32 i32) (result i32)
          (local $spare i32)
          (global.set $calls (i32.add (global.get $calls) (i32.const 1)))
          {handle})
        (func (export "cabi_post_{api}#handle") (param i32) (call $reset))"#
    );
    let imports = imports.iter().map(|import| import_text(import)).collect::<String>();
    core("digger", &imports, 2, &rest)
}

/// Like [`agent`], but built against the WIT from before `keys`, `calls`, `output` and `http`.
pub(crate) fn first_agent(imports: &[&str], handle: &str) -> Vec<u8> {
    let packages = ["common", "host", "agent"];
    let packages = packages.map(|folder| package(&other_wit("first").join(folder)));
    wrap(&agent_core(imports, handle), &packages, "quorate:agent/agent")
}

fn import_text(name: &str) -> String {
    let package = if name == "report" { "metrics" } else { "host" };
    let (interface, function, signature) = match name {
        "log" => ("log", "write", "(param i32 i32 i32)"),
        "now" => ("clock", "now-ms", "(result i64)"),
        "sleep" => ("clock", "sleep-ms", "(param i64)"),
        "draw" => ("random", "draw", "(result i64)"),
        "open" => ("blobs", "[static]reader.open", "(param i32 i32 i32)"),
        "read" => ("blobs", "[method]reader.read", "(param i32 i32 i32)"),
        "close" => ("blobs", "[resource-drop]reader", "(param i32)"),
        "create" => ("blobs", "[static]writer.create", "(param i32)"),
        "write" => ("blobs", "[method]writer.write", "(param i32 i32 i32 i32)"),
        "finish" => ("blobs", "[static]writer.finish", "(param i32 i32)"),
        "get" => ("keys", "get", "(param i32 i32 i32)"),
        "put" => ("keys", "put", "(param i32 i32 i32 i32 i32 i32 i32 i32)"),
        "find" => ("keys", "find", "(param i32 i32 i32 i32 i32 i32 i32)"),
        "call" => ("calls", "call", "(param i32 i32 i32 i32 i32 i32 i32 i32 i32)"),
        "say" => ("output", "write", "(param i32 i32 i32)"),
        "progress" => ("output", "progress", "(param i32 i32 i32)"),
        "send" => ("http", "send", "(param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32)"),
        "report" => ("metrics", "report", "(param i32 i32 i32)"),
        other => panic!("no host function is called {other}"),
    };
    format!(
        r#"(import "quorate:{package}/{interface}@0.1.0" "{function}" (func ${name} {signature}))"#
    )
}
