//! Malicious policies with one defect each. A node must reject each one or contain its failure.

use super::{PolicyGuest, text};

pub(crate) const LOOP: &str = "(loop $for_ever (br $for_ever)) (unreachable)";
pub(crate) const RECURSE: &str = "(func $deeper (param i32) (result i32)
    (i32.add (call $deeper (i32.add (local.get 0) (i32.const 1))) (local.get 0)))";
pub(crate) const DEEP: &str = "(call $deeper (i32.const 0))";
/// Grows memory to the limit and fills it repeatedly.
const FILL: &str = "(drop (memory.grow (i32.const 254)))
    (loop $for_ever
      (memory.fill (i32.const 4096) (i32.const 7) (i32.const 16700000)) (br $for_ever))
    (unreachable)";
const GROW: &str = "(loop $more (drop (memory.grow (i32.const 1))) (br $more)) (unreachable)";
/// A result pointer outside linear memory.
const WILD: &str = "(i32.const 131072000)";
/// A successful result that claims a list of 4,000,000,000 bytes.
const HUGE: &str = "(i32.store8 (i32.const 128) (i32.const 0))
    (i32.store offset=8 (i32.const 128) (i32.const 7))
    (i64.store offset=16 (i32.const 128) (i64.const 0))
    (i32.store offset=24 (i32.const 128) (i32.const 0))
    (i32.store offset=28 (i32.const 128) (i32.const -294967296)) (i32.const 128)";

/// Chases dependent loads across 16 MiB, using most of the fuel and far more time than it suggests.
fn chase(steps: u32) -> String {
    format!(
        "(drop (memory.grow (i32.const 254)))
        (global.set $left (i32.const {steps}))
        (loop $on
          (global.set $at (i32.and (i32.const 16777208)
            (i32.add (i32.const 12345) (i32.mul (global.get $at) (i32.const 1103515245)))))
          (global.set $at (i32.add (global.get $at) (i32.load (global.get $at))))
          (global.set $left (i32.sub (global.get $left) (i32.const 1)))
          (br_if $on (global.get $left)))"
    )
}

/// Spins for most of the fuel budget without exceeding it.
const IDLE: &str = "(global.set $left (i32.const 7000000))
    (loop $on (global.set $left (i32.sub (global.get $left) (i32.const 1)))
      (br_if $on (global.get $left)))";

/// Returns `slot` if `some` is 1, otherwise no pick.
fn picks(some: u8, slot: u32) -> String {
    format!(
        "(i32.store8 (i32.const 128) (i32.const {some}))
        (i32.store offset=4 (i32.const 128) (i32.const {slot})) (i32.const 128)"
    )
}

/// Remembers the lowest slot of its first pool.
const FIRST: &str = "(global.set $count (local.get 3))
    (if (i32.and (i32.eqz (global.get $knows)) (local.get 3)) (then
      (global.set $knows (i32.const 1)) (global.set $first (i32.load (local.get 2)))))
    (i32.store8 (i32.const 128) (i32.const 0)) (i32.const 128)";
const FAITHFUL: &str = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
    (i32.store offset=4 (i32.const 128) (global.get $first)) (i32.const 128)";
/// Converts NaN to a slot, which traps.
const NAN: &str = "(i32.trunc_f64_s (f64.div (f64.const 0) (f64.const 0)))";

/// Returns a function of about this size that is slow to compile: a chain of loops.
fn bomb(bytes: usize) -> String {
    format!("(func (param i32) {})", "(loop (br_if 0 (local.get 0)))".repeat(bytes / 7))
}

fn guest(name: &'static str, change: impl FnOnce(PolicyGuest) -> PolicyGuest) -> Vec<u8> {
    change(PolicyGuest::named(name)).component()
}

/// Returns valid policies as slow as the limits allow. A node may admit them, but must stay leader.
pub(crate) fn slow() -> [(&'static str, Vec<u8>); 3] {
    let guest = |name| {
        let globals = "(global $left (mut i32) (i32.const 0)) (global $at (mut i32) (i32.const 8))";
        PolicyGuest::named(name).extra(globals)
    };
    let (long, short) = (chase(3_000_000), chase(3_000));
    [
        ("idles as long as it may", guest("idle").before("open", IDLE).before("save", IDLE)),
        ("waits for memory to open", guest("chase").before("open", &long).before("save", &long)),
        (
            "waits for memory at each pick",
            guest("chases").before("pick", &short).before("pick-batch", &short),
        ),
    ]
    .map(|(defect, guest)| (defect, guest.component()))
}

pub(crate) fn hostile() -> Vec<(&'static str, Vec<u8>)> {
    let both = |body: String| {
        move |guest: PolicyGuest| guest.body("pick", &body).body("pick-batch", &body)
    };
    let of = |function: &'static str, body: &'static str| {
        move |guest: PolicyGuest| guest.body(function, body)
    };
    let with = |fields: String| move |guest: PolicyGuest| guest.extra(&fields);
    let started = format!("(start $go) (func $go {LOOP})");
    let crowd = format!("(func {})", "nop ".repeat(60_000)).repeat(3);
    let mut cut = PolicyGuest::named("cut").component();
    cut.truncate(cut.len() / 2);
    let policies = [
        ("loops as it starts", guest("start", with(started))),
        ("loops in describe", guest("describe", of("describe", LOOP))),
        ("loops in open", guest("open", of("open", LOOP))),
        ("loops in replace", guest("replace", of("replace", LOOP))),
        ("loops in a pick", guest("pick", both(LOOP.to_owned()))),
        ("loops in observe", guest("observe", of("observe", LOOP))),
        ("loops in save", guest("save", of("save", LOOP))),
        ("traps in describe", guest("trap-describe", of("describe", "(unreachable)"))),
        ("traps in open", guest("trap-open", of("open", "(unreachable)"))),
        ("traps in replace", guest("trap-replace", of("replace", "(unreachable)"))),
        ("traps at each pick", guest("trap-pick", both("(unreachable)".to_owned()))),
        (
            "recurses in describe",
            guest("deep", |guest| guest.extra(RECURSE).body("describe", DEEP)),
        ),
        (
            "recurses in a pick",
            guest("deeper", |guest| both(DEEP.to_owned())(guest.extra(RECURSE))),
        ),
        ("fills memory for ever", guest("fill", both(FILL.to_owned()))),
        ("grows for ever", guest("grow", both(GROW.to_owned()))),
        ("answers outside its memory", guest("wild", both(WILD.to_owned()))),
        ("describes itself outside its memory", guest("wilder", of("describe", WILD))),
        ("picks who is not there", guest("stranger", both(picks(1, 4_000_000)))),
        (
            "picks who has left",
            guest("faithful", |guest| {
                let memory = "(global $knows (mut i32) (i32.const 0))
                    (global $first (mut i32) (i32.const 0))";
                guest.extra(memory).max_batch(1).body("replace", FIRST).body("pick", FAITHFUL)
            }),
        ),
        ("picks what is no number", guest("nan", both(NAN.to_owned()))),
        ("picks nobody", guest("nobody", both(picks(0, 0)))),
        ("saves four gigabytes", guest("huge", of("save", HUGE))),
        ("has no name", guest("", |guest| guest)),
        ("wants unknown figures", guest("curious", |guest| guest.features(&["phase-of-moon"]))),
        ("takes batches of none", guest("none", |guest| guest.max_batch(0))),
        ("begins with a gigabyte", guest("greedy", |guest| guest.memory_pages(16_384))),
        ("has a wide table", guest("wide", with("(table 5000 funcref)".to_owned()))),
        ("is slow to compile, 60 kB", guest("bomb-60", with(bomb(60_000)))),
        ("is slow to compile, 600 kB", guest("bomb-600", with(bomb(600_000)))),
        ("is slow to compile, 1.5 MB", guest("bomb-1500", with(bomb(1_500_000)))),
        ("is slow to compile in many parts", guest("crowd", with(crowd))),
    ];
    let import = |name: &str| text(&format!("(component (import \"{name}\" (instance)))"));
    let others = [
        ("is cut in half", cut),
        ("is a script", b"#!/bin/sh\nrm -rf /\n".to_vec()),
        ("is a core module", text("(module (func (export \"pick\")))")),
        ("exports nothing", text("(component)")),
        ("wants a database", import("wasi:keyvalue/store@0.2.0")),
        ("wants a clock", import("quorate:host/clock@0.1.0")),
    ];
    policies.into_iter().chain(others).collect()
}
