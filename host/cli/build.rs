//! Lists the files from which the CLI builds a worker's interpreter and the runners of `run_code`, so
//! that the binary embeds those of its own release.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Each list's name, with its folders in the repository and their places in its project.
const LISTS: [(&str, &[(&str, &str)]); 4] = [
    (
        "PYTHON",
        &[("plugins/runtime/source/python", ""), ("host/clients/python/src/quorate", "quorate")],
    ),
    ("JS", &[("plugins/runtime/source/js", ""), ("host/clients/typescript/src", "library")]),
    ("PYTHON_RUNNER", &[("plugins/runners/python", "")]),
    ("JS_RUNNER", &[("plugins/runners/js", "")]),
];
const EXTENSIONS: [&str; 10] = ["py", "js", "mjs", "ts", "json", "wit", "txt", "toml", "c", "wat"];
const SKIPPED: [&str; 4] = ["__pycache__", "node_modules", "target", "tests"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../..");

    let mut code = String::new();
    for (name, folders) in LISTS {
        writeln!(code, "pub(super) const {name}: &[(&str, &str)] = &[")?;
        for (folder, place) in folders {
            println!("cargo::rerun-if-changed=../../{folder}");
            for file in files(&root.join(folder))? {
                let path = Path::new(place).join(file.strip_prefix(root.join(folder))?);
                let path = path.display().to_string();
                let file = file.display().to_string();
                writeln!(code, "    ({path:?}, include_str!({file:?})),")?;
            }
        }
        writeln!(code, "];")?;
    }

    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("embedded_files.rs"), code)?;
    Ok(())
}

/// The source files under a folder, sorted.
fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') || SKIPPED.contains(&&*name) {
            continue;
        }

        if path.is_dir() {
            found.extend(files(&path)?);
        } else if path.extension().is_some_and(|it| EXTENSIONS.iter().any(|known| it == *known)) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
