//! An exception in a policy is reported with its message and source line, in every language.

use std::fs;

use super::{MESSAGE, can_build, done, location, quorate};
use crate::harness::assert_mentions;

/// Makes `statement` the first of the templates' `score` and `plan`, whose declarations contain
/// `functions`, and checks the plugins.
fn assert_reported(lang: &str, files: [&str; 2], functions: [&str; 2], statement: &str) {
    if !can_build(lang) {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    for ((world, file), function) in ["balancer", "failure"].into_iter().zip(files).zip(functions) {
        done(folder.path(), &["plugin", "new", world, "--lang", lang, "--world", world]);
        let dir = folder.path().join(world);
        let mut source = fs::read_to_string(dir.join(file)).expect("a source");
        let start = source.find(function).expect("the function");
        let opening = if lang == "python" { ":\n" } else { "{\n" };
        let body = start + source[start..].find(opening).expect("a body") + opening.len();
        let indent: String = source[body..].chars().take_while(|it| *it == ' ').collect();
        source.insert_str(body, &format!("{indent}{statement}\n"));
        if lang == "c" {
            source.insert_str(0, "#include <assert.h>\n");
        }
        fs::write(dir.join(file), source).expect("written");
        done(&dir, &["plugin", "build"]);
        let output = quorate(&dir, &["plugin", "check", &format!("{world}.wasm")]);
        let report = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(7), "{output:?}");
        assert_mentions(&report, &[MESSAGE, file, &location(&dir, file)]);
        assert!(lang != "js" || !report.contains("panicked"), "{report}");
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn rust_panic_is_located() {
    let statement = format!("panic!({MESSAGE:?});");
    assert_reported("rust", ["src/lib.rs"; 2], ["fn score(", "fn plan("], &statement);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn c_assertion_is_located() {
    let statement = format!("assert(!{MESSAGE:?});");
    assert_reported("c", ["policy.c", "handling.c"], ["score(", "handler_plan("], &statement);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn go_panic_is_located() {
    let statement = format!("panic({MESSAGE:?})");
    assert_reported("go", ["policy.go", "handling.go"], ["score(", "Plan("], &statement);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript_exception_is_located() {
    let statement = format!("throw new Error({MESSAGE:?});");
    assert_reported("js", ["policy.js", "handling.js"], ["score(", "plan("], &statement);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn python_exception_is_located() {
    let statement = format!("raise ValueError({MESSAGE:?})");
    assert_reported(
        "python",
        ["policy.py", "handling.py"],
        ["def score(", "def plan("],
        &statement,
    );
}
