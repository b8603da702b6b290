//! A worker's directory is started at another address, while the worker runs and after it has stopped.

use std::fs;

use super::{Flags, Machine};
use crate::harness::{Program, until};
use crate::mounts::{run, text};

/// Starts a server and a worker, and copies the worker's directory to `copy`.
fn copied_worker(machine: &Machine, original: &Flags) -> [Program; 2] {
    let server = machine.start(&Flags::new("server"), &[], 1);
    let (token, _id) = machine.invite("--role worker");
    let worker = machine.start(original, &["--join", &token], 2);

    // Without the cache, as before the worker has saved its member list, a copy that is given another
    // address has no record of the original's.
    fs::create_dir(machine.path("copy")).expect("writable");
    for file in ["node.toml", "key", "credentials"] {
        let from = machine.path(original.name).join(file);
        run("cp", &["-a", text(&from), text(&machine.path("copy"))]).expect("copied");
    }
    [server, worker]
}

fn listed_worker(machine: &Machine) -> serde_json::Value {
    machine.run("member ls")["members"][1].clone()
}

#[test]
fn copy_of_a_running_worker_is_turned_away_before_it_connects() {
    let machine = Machine::new();
    let [original, copy] = ["original", "copy"].map(Flags::new);
    let [_server, _worker] = copied_worker(&machine, &original);
    let before = listed_worker(&machine);
    assert_eq!(before["address"], original.listen);

    let cause = format!("another process runs as worker node n2 at {}", original.listen);
    machine.refused(&copy, &[], 1, &cause);

    let after = listed_worker(&machine);
    assert_eq!(after["address"], original.listen);
    assert_eq!(after["incarnation"], before["incarnation"], "the original registered again");
}

#[test]
fn worker_moves_from_a_machine_that_has_not_closed_its_connections() {
    let machine = Machine::new();
    let [original, moved] = ["original", "copy"].map(Flags::new);
    let [_server, worker] = copied_worker(&machine, &original);

    worker.signal("STOP");
    let _moved = machine.start(&moved, &[], 2);
    until("the worker is alive at its new address", || {
        let listed = listed_worker(&machine);
        (listed["address"] == moved.listen && listed["status"] == "alive").then_some(())
    });
}
