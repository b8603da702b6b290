//! A stand-in for an interpreter, which follows a script of calls to `quorate:worker/core`.

use std::fmt::Write as _;

use super::{agent_core, package, wit, wrap};

const IMPORTS: &str = r#"(module
    (import "quorate:worker/core@0.1.0" "configure" (func $configure (param i32 i32 i32 i32)))
    (import "quorate:worker/core@0.1.0" "send" (func $send (param i32 i32 i32 i32)))
    (import "quorate:worker/core@0.1.0" "receive" (func $receive (param i32 i32)))
    (import "quorate:worker/core@0.1.0" "is-idle" (func $is_idle (result i32)))
    (import "quorate:worker/core@0.1.0" "subscribe" (func $subscribe (param i32) (result i32)))
    (import "quorate:worker/core@0.1.0" "log" (func $log (param i32 i32 i32 i32 i32 i32)))
    (import "wasi:io/poll@0.2.1" "[method]pollable.block" (func $block (param i32)))
    (import "wasi:io/poll@0.2.1" "[resource-drop]pollable" (func $drop (param i32)))
    (func $await (param $takes_jobs i32) (local $pollable i32)
      (call $block (local.tee $pollable (call $subscribe (local.get $takes_jobs))))
      (call $drop (local.get $pollable))
      (call $receive (local.get $takes_jobs) (i32.const 512)))
    (func $has_received (param $text i32) (param $length i32) (result i32)
      (local $at i32) (local $last i32) (local $equal i32)
      (if (i32.eqz (i32.load8_u (i32.const 512))) (then (return (i32.const 0))))
      (local.set $at (i32.load (i32.const 516)))
      (local.set $last
        (i32.sub (i32.add (local.get $at) (i32.load (i32.const 520))) (local.get $length)))
      (loop $compare
        (if (i32.eq (local.get $equal) (local.get $length)) (then (return (i32.const 1))))
        (if (i32.eq (i32.load8_u (i32.add (local.get $at) (local.get $equal)))
                    (i32.load8_u (i32.add (local.get $text) (local.get $equal))))
          (then (local.set $equal (i32.add (local.get $equal) (i32.const 1))))
          (else (local.set $equal (i32.const 0))
                (local.set $at (i32.add (local.get $at) (i32.const 1)))))
        (br_if $compare (i32.le_s (local.get $at) (local.get $last))))
      (i32.const 0))"#;

const WORLD: &str = "package test:guest; world interpreter {
    import quorate:worker/core@0.1.0;
    export quorate:agent/working@0.1.0;
}";

const SETTINGS: &str = r#"{"handlers": {"dig": {}, "hermit": {}}}"#;
const ISOLATED: &str = "hermit";
/// The address of the list of isolated capabilities.
const ISOLATED_LIST: usize = 640;

/// The texts of a script lie between the fixed addresses and the heap.
const TEXTS_START: usize = 1024;
const TEXTS_END: usize = 4096;

/// A part of a guest's `handle`. The first job of an instance has the number 1.
#[derive(Clone, Copy)]
pub(crate) enum Act<'a> {
    /// Takes the work that waits, and discards the news. Only the first act can rely on what that is,
    /// because the core also sends pings and warnings.
    Await,
    /// Takes further work, and discards news, until the job with this number starts.
    AwaitStart(u32),
    /// Likewise, until that job must stop.
    AwaitStop(u32),
    /// Likewise, for ever.
    AwaitAll,
    /// Discards news for ever, and takes no further work.
    Block,
    /// Writes an error about the work with this id.
    Log(&'a str, &'a str),
    /// Asks for this many pages of memory, and traps if it does not get them.
    Grow(u32),
    /// Asks for a gibibyte of memory, and goes on without it.
    Overreach,
    Spin,
    Trap,
    /// Sends messages and their data.
    Send(&'a str, &'a str),
    /// Sends the messages 256 times, each with 1 MiB of data, and with other letters for their `??`.
    Flood(&'a str),
    Configure,
    /// Discards all news until the core is idle.
    Finish,
}

#[derive(Default)]
struct Texts {
    segments: String,
    length: usize,
}

impl Texts {
    /// Returns the address of a new text.
    fn place(&mut self, text: &str) -> usize {
        let address = TEXTS_START + self.length;
        self.length += text.len();
        assert!(TEXTS_START + self.length <= TEXTS_END, "the script is too long");

        write!(self.segments, "(data (i32.const {address}) {text:?})").unwrap();
        address
    }

    /// Returns the arguments that pass a new text.
    fn pass(&mut self, text: &str) -> String {
        format!("(i32.const {}) (i32.const {})", self.place(text), text.len())
    }
}

/// Builds an interpreter with the capability `dig`, and `hermit`, which is isolated.
pub(crate) fn interpreter(script: &[Act<'_>]) -> Vec<u8> {
    let mut texts = Texts::default();
    let configure = format!(
        "(i32.store (i32.const {ISOLATED_LIST}) (i32.const {}))
        (i32.store offset=4 (i32.const {ISOLATED_LIST}) (i32.const {}))
        (call $configure {} (i32.const {ISOLATED_LIST}) (i32.const 1))",
        texts.place(ISOLATED),
        ISOLATED.len(),
        texts.pass(SETTINGS)
    );

    let mut handle = String::new();
    for act in script {
        handle += &match *act {
            Act::Await => "(call $await (i32.const 1))".to_owned(),
            Act::AwaitStart(job) => await_news(&mut texts, "start", job),
            Act::AwaitStop(job) => await_news(&mut texts, "stop", job),
            Act::AwaitAll => "(loop (call $await (i32.const 1)) (br 0))".to_owned(),
            Act::Block => "(loop (call $await (i32.const 0)) (br 0))".to_owned(),
            Act::Log(work, text) => {
                let line = [texts.pass(work), texts.pass(text)].concat();
                format!("(call $log (i32.const 3) (i32.const 1) {line})")
            }
            Act::Grow(pages) => format!(
                "(if (i32.eq (memory.grow (i32.const {pages})) (i32.const -1)) (then unreachable))"
            ),
            Act::Overreach => "(drop (memory.grow (i32.const 16384)))".to_owned(),
            Act::Spin => "(loop (br 0))".to_owned(),
            Act::Trap => "unreachable".to_owned(),
            Act::Send(messages, data) => {
                format!("(call $send {} {})", texts.pass(messages), texts.pass(data))
            }
            Act::Flood(messages) => flood(texts.place(messages), messages),
            Act::Configure => configure.clone(),
            Act::Finish => {
                "(loop (call $await (i32.const 0)) (br_if 0 (i32.eqz (call $is_idle))))".to_owned()
            }
        };
    }

    let describe = r#"#describe") (result i32)"#;
    let module = agent_core(&[], &format!("{handle} (call $inline (i32.const 0) (i32.const 0))"))
        .replacen("(module", &format!("{IMPORTS} {}", texts.segments), 1)
        .replace(describe, &format!("{describe} {configure}"));

    let wasi = std::fs::read_to_string(wit().with_file_name("plugins/runtime/http.wit")).unwrap();
    let own = ["common", "host", "agent", "worker"].map(|folder| package(&wit().join(folder)));
    wrap(&module, &[&[wasi][..], &own, &[WORLD.to_owned()]].concat(), "test:guest/interpreter")
}

fn await_news(texts: &mut Texts, kind: &str, job: u32) -> String {
    let news = texts.pass(&format!(r#""type":"{kind}","job":{job}"#));
    format!("(loop (call $await (i32.const 1)) (br_if 0 (i32.eqz (call $has_received {news}))))")
}

fn flood(address: usize, messages: &str) -> String {
    let letters = address + messages.find("??").unwrap();
    let length = messages.len();

    format!(
        "(drop (memory.grow (i32.const 16)))
        (loop $more
          (i32.store8 (i32.const {letters})
            (i32.add (i32.const 97) (i32.shr_u (local.get $spare) (i32.const 4))))
          (i32.store8 offset=1 (i32.const {letters})
            (i32.add (i32.const 97) (i32.and (local.get $spare) (i32.const 15))))
          (call $send (i32.const {address}) (i32.const {length}) (i32.const 0) (i32.const 1048576))
          (local.set $spare (i32.add (local.get $spare) (i32.const 1)))
          (br_if $more (i32.lt_u (local.get $spare) (i32.const 256))))"
    )
}
