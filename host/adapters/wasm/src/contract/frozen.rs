//! Checks that published WIT packages stay compatible. Each release is kept in `tests/wit` and
//! compared structurally with `wit/` and the superseded versions. New interfaces and host functions
//! are allowed. Exported interfaces must not grow, because old components would lack the additions.

#![allow(clippy::unwrap_used, reason = "packages that cannot be read are a failed test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use wit_parser::{Function, Resolve, Type, TypeDefKind, TypeId, WorldItem, WorldKey};

/// The folders of `wit/` and of the releases in `tests/wit`, in dependency order.
const PACKAGES: [&str; 15] = [
    "common",
    "host",
    "balancer",
    "balancer-0.2.0",
    "balancer-0.3.0",
    "batching",
    "agent",
    "cluster",
    "actions",
    "workflow",
    "replay",
    "session",
    "metrics",
    "failure",
    "worker",
];

/// The versions that only stored plugins use, in `src/policy/abi`.
const SUPERSEDED: [&str; 3] = ["v0_1.wit", "v0_2.wit", "failure_v0_0.wit"];

/// The definitions of types and functions as text, by name.
type Items = BTreeMap<String, String>;

fn own() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the packages that a folder has.
fn packages_in(folder: &Path) -> impl Iterator<Item = PathBuf> {
    PACKAGES.map(|name| folder.join(name)).into_iter().filter(|path| path.exists())
}

fn read(packages: impl Iterator<Item = PathBuf>) -> Items {
    let mut resolve = Resolve::default();
    // `quorate:worker` uses types of WASI.
    resolve.push_path(own().join("../../../plugins/runtime/http.wit")).unwrap();
    for package in packages {
        resolve.push_path(package).unwrap();
    }
    let mut items = Items::new();
    // A component names each import and export by package and version.
    for (_id, package) in &resolve.packages {
        items.insert(format!("package {}", package.name), String::new());
    }
    for (_id, interface) in &resolve.interfaces {
        let Some(name) = &interface.name else { continue };
        // The version keeps the interfaces that are named `balancing` apart.
        let package = &resolve.packages[interface.package.unwrap()].name;
        for (of, id) in &interface.types {
            items.insert(format!("{package}/{name}.{of}"), definition(&resolve, *id));
        }
        for (of, function) in &interface.functions {
            items.insert(format!("{package}/{name}.{of}"), signature(&resolve, function));
        }
    }
    for (_id, world) in &resolve.worlds {
        let name = format!("{} in {}", world.name, resolve.packages[world.package.unwrap()].name);
        for key in world.imports.keys() {
            let import = resolve.name_world_key(key);
            items.insert(format!("import {import} of world {name}"), String::new());
        }
        let exports = world.exports.iter().map(|(key, item)| match (key, item) {
            (WorldKey::Interface(id), WorldItem::Interface { .. }) => {
                resolve.interfaces[*id].name.clone().unwrap()
            }
            (key, _other) => format!("{key:?}"),
        });
        let exports: Vec<String> = exports.collect();
        items.insert(format!("world {name}"), exports.join(", "));
    }
    items
}

fn signature(resolve: &Resolve, function: &Function) -> String {
    let parameters: Vec<String> = function
        .params
        .iter()
        .map(|parameter| format!("{}: {}", parameter.name, text(resolve, &parameter.ty)))
        .collect();
    let result = function.result.as_ref().map(|of| text(resolve, of)).unwrap_or_default();
    format!("({}) -> {result}", parameters.join(", "))
}

fn text(resolve: &Resolve, of: &Type) -> String {
    let Type::Id(id) = of else { return format!("{of:?}") };
    match &resolve.types[*id].name {
        Some(name) => name.clone(),
        None => definition(resolve, *id),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a foreign enum, of which these are in use")]
fn definition(resolve: &Resolve, id: TypeId) -> String {
    let of = |of: &Type| text(resolve, of);
    let maybe =
        |of: &Option<Type>| of.as_ref().map_or_else(|| "_".to_owned(), |of| text(resolve, of));
    let list = |parts: Vec<String>| parts.join(", ");
    match &resolve.types[id].kind {
        TypeDefKind::Record(record) => {
            let field = |field: &wit_parser::Field| format!("{}: {}", field.name, of(&field.ty));
            format!("record {{ {} }}", list(record.fields.iter().map(field).collect()))
        }
        TypeDefKind::Variant(variant) => {
            let case = |case: &wit_parser::Case| format!("{}({})", case.name, maybe(&case.ty));
            format!("variant {{ {} }}", list(variant.cases.iter().map(case).collect()))
        }
        TypeDefKind::Enum(cases) => {
            let names = cases.cases.iter().map(|case| case.name.clone()).collect();
            format!("enum {{ {} }}", list(names))
        }
        TypeDefKind::Tuple(tuple) => {
            format!("tuple<{}>", list(tuple.types.iter().map(of).collect()))
        }
        TypeDefKind::Option(inner) => format!("option<{}>", of(inner)),
        TypeDefKind::List(inner) => format!("list<{}>", of(inner)),
        TypeDefKind::Result(result) => {
            format!("result<{}, {}>", maybe(&result.ok), maybe(&result.err))
        }
        TypeDefKind::Type(inner) => of(inner),
        TypeDefKind::Handle(wit_parser::Handle::Own(of)) => {
            format!("own {}", resolve.types[*of].name.clone().unwrap())
        }
        TypeDefKind::Handle(wit_parser::Handle::Borrow(of)) => {
            format!("borrow {}", resolve.types[*of].name.clone().unwrap())
        }
        TypeDefKind::Resource => "resource".to_owned(),
        other => format!("{other:?}"),
    }
}

fn incompatibilities(published: &Items, now: &Items) -> Vec<String> {
    let mut incompatibilities = Vec::new();
    for (name, was) in published {
        match now.get(name) {
            Some(is) if is == was => {}
            Some(is) => incompatibilities.push(format!("{name} was `{was}` and is `{is}`")),
            None => incompatibilities.push(format!("{name} is gone")),
        }
    }
    let exported = |name: &str| {
        let Some((package, item)) = name.split_once('/') else { return false };
        let interface = item.split('.').next().unwrap_or_default();
        // A new version of a package is a new contract.
        published.contains_key(&format!("package {package}"))
            && published
                .iter()
                .any(|(world, exports)| world.starts_with("world ") && exports == interface)
    };
    let added = now.keys().filter(|name| !published.contains_key(*name) && exported(name));
    incompatibilities
        .extend(added.map(|name| format!("{name} is new, and old components do not have it")));
    incompatibilities
}

#[test]
fn published_wit_is_unchanged() {
    let published = own().join("tests/wit");
    let versions: Vec<PathBuf> =
        fs::read_dir(published).unwrap().map(|dir| dir.unwrap().path()).collect();
    let superseded = SUPERSEDED.map(|file| own().join("src/policy/abi").join(file));
    let now = read(packages_in(&own().join("../../../wit")).chain(superseded));
    assert!(now.contains_key("quorate:balancer@0.1.0/balancing.[method]pool.pick"), "{now:?}");
    let mut compared = 0;
    for version in &versions {
        assert_eq!(
            incompatibilities(&read(packages_in(version)), &now),
            Vec::<String>::new(),
            "{}",
            version.display()
        );
        compared += 1;
    }
    assert!(compared >= 2, "0.1.0, and what was there before it");
}

#[test]
fn changed_records_and_new_exports_are_incompatible() {
    let items = |pairs: &[(&str, &str)]| -> Items {
        pairs.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    };
    let published = items(&[
        ("package balancer", ""),
        ("world policy", "balancing"),
        ("balancer/balancing.pick", "()"),
        ("host/log.line", "record { a }"),
    ]);
    let with = |name: &str, text: &str| {
        let mut now = published.clone();
        now.insert(name.to_owned(), text.to_owned());
        incompatibilities(&published, &now).len()
    };
    assert_eq!(with("host/log.line", "record { a, b }"), 1);
    assert_eq!(with("balancer/balancing.explain", "()"), 1);
    assert_eq!(with("balancer@0.2.0/balancing.explain", "()"), 0);
    assert_eq!(with("host/log.flush", "()"), 0);
}
