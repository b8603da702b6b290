//! `quorate sim policy --trace`, on a generated trace of conversations.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::harness::{QUORATE, assert_mentions, write_file};

const CONVERSATIONS: u64 = 61;
const TURNS: u64 = 5;

/// Conversations that take turns. All share their first block, and each turn adds two blocks.
fn conversations() -> String {
    let request = |nth: u64| {
        let own =
            (0..2 * (nth / CONVERSATIONS + 1)).map(|block| 100 * (nth % CONVERSATIONS + 1) + block);
        let ids: Vec<u64> = std::iter::once(0).chain(own).collect();
        let tokens = 512 * ids.len();
        json!({"timestamp": 200 * nth, "input_length": tokens, "output_length": 100, "hash_ids": ids}).to_string()
    };
    (0..CONVERSATIONS * TURNS).map(request).collect::<Vec<_>>().join("\n")
}

/// Runs the command with the file `trace` on its standard input.
fn simulate(folder: &Path, trace: &[u8], arguments: &str) -> Output {
    let input = File::open(write_file(folder, "trace", trace)).expect("written");
    let mut command = Command::new(QUORATE);
    command.args(["sim", "policy"]).args(arguments.split(' ')).env_clear().current_dir(folder);
    command.stdin(input).output().expect("spawned")
}

#[test]
fn prefix_cache_finds_more_blocks_than_round_robin() {
    let folder = tempfile::tempdir().expect("a folder");
    let component = quorate_node::builtin::find("prefix-cache").expect("built in").bytes;
    write_file(folder.path(), "mine.wasm", component);

    let arguments =
        "mine.wasm --trace - --against round-robin --against prefix-cache={} --seeds 1 -o json";
    let ran = simulate(folder.path(), conversations().as_bytes(), arguments);
    assert_eq!((ran.status.code(), &*String::from_utf8_lossy(&ran.stderr)), (Some(0), ""));
    let compared: Value = serde_json::from_slice(&ran.stdout).expect("one JSON document");

    // Each turn repeats all blocks of the one before, and only the first request lacks block 0.
    assert_eq!(compared["blocks"], CONVERSATIONS * (3 + 5 + 7 + 9 + 11));
    assert_eq!(compared["pooled_hits"], CONVERSATIONS * (1 + 3 + 5 + 7 + 9) - 1);

    let [mine, built_in, round_robin] = &compared["policies"].as_array().expect("a list")[..]
    else {
        panic!("expected three policies: {compared}")
    };
    let names = [mine, built_in, round_robin].map(|result| &result["policy"]);
    assert_eq!(names, ["mine.wasm", "prefix-cache={}", "round-robin"]);
    assert_eq!(mine["p99_us"], built_in["p99_us"], "equal components choose alike");

    let median =
        |result: &Value, figure: &str| result[figure]["median"].as_u64().expect("a number");
    assert!(median(mine, "of_pooled_ppm") > 750_000, "{mine}");
    assert!(median(round_robin, "of_pooled_ppm") < 500_000, "{round_robin}");
    assert!(median(mine, "first_token_p50_us") < median(round_robin, "first_token_p50_us"));
}

#[test]
fn invalid_trace_is_rejected_with_its_cause() {
    let folder = tempfile::tempdir().expect("a folder");
    let valid = conversations();
    let cut_off = format!("{valid}\n{{\"timestamp\": 1, \"inp");

    for (trace, arguments, code, fragment) in [
        (cut_off.as_bytes(), "--trace trace", 2, "trace is not a valid trace: line 306: "),
        (b"", "--trace -", 2, "standard input is not a valid trace: it has no requests"),
        (b"\xfd7zXZ\0", "--trace trace", 2, "xz -dc trace | quorate sim policy --trace -"),
        (valid.as_bytes(), "--trace - --against prefix", 3, "unknown built-in policy `prefix`"),
        (valid.as_bytes(), "--trace - --endpoints 10", 2, "cannot be used with"),
        (valid.as_bytes(), "--backends 4", 2, "--trace"),
        (valid.as_bytes(), "--trace - --against weighted --block-tokens 16", 0, "does not fit 16"),
    ] {
        let ran = simulate(folder.path(), trace, arguments);
        let errors = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(code), "{arguments}: {errors}");
        assert_mentions(&errors, &[fragment]);
    }
}
