use quorate_types::RequestError;
use serde_json::{Value, json};

use super::*;

/// One `run_code`, with the parts of a run and a layer played by hand.
struct Trial {
    run: CodeRun,
    rng: Rng,
    now: Time,
}

impl Trial {
    fn new() -> Self {
        Self::of(code("the source"), 1)
    }

    fn of(code: Code, seed: u64) -> Self {
        let run = CodeRun::new("plan", code).expect("valid code");
        Self { run, rng: Rng::new(seed), now: Time::from_millis(1000) }
    }

    fn request(&mut self) -> Result<String, String> {
        let inputs = self.run.choose_inputs(self.now, &mut self.rng);
        let request = self.run.request(&inputs).map_err(|verdict| error_of(&verdict))?;
        Ok(String::from_utf8(request.into()).expect("UTF-8"))
    }

    fn verdict_on(&mut self, reply: Result<&[u8], &Problem>) -> Result<Verdict, Failure> {
        let inputs = self.run.choose_inputs(self.now, &mut self.rng);
        self.run.verdict_on(&inputs, reply, &mut self.rng)
    }

    /// Records the verdict on an answer with these members.
    fn answer(&mut self, members: &str) -> Verdict {
        let reply = format!(r#"{{"runner": "r1", {members}}}"#);
        let verdict = self.verdict_on(Ok(reply.as_bytes())).expect("a verdict");

        let goes_on = self.run.on_verdict(&verdict.encode()).expect("readable");
        assert_eq!(goes_on, verdict.next.is_some());
        verdict
    }

    fn call(&mut self, calls: impl IntoIterator<Item = Value>) -> Verdict {
        self.answer(&format!(r#""calls": {}"#, Value::from_iter(calls)))
    }

    fn last_result(&mut self) -> Value {
        let request: Value = serde_json::from_str(&self.request().expect("fits")).expect("JSON");
        request["rounds"][0]["results"][0].clone()
    }
}

fn code(source: &str) -> Code {
    Code {
        language: Language::Python,
        source: source.to_owned(),
        tools: vec!["price".to_owned(), "refund".to_owned()],
        approve: vec!["refund".to_owned()],
        once: vec!["refund".to_owned()],
    }
}

fn call(number: usize, tool: &str, argument: &str) -> Value {
    json!({ "call": number, "tool": tool, "arguments": [argument], "keywords": {} })
}

fn error_of(verdict: &Verdict) -> String {
    assert!(verdict.calls.is_empty() && verdict.next.is_none() && verdict.value.is_none());
    verdict.error.as_ref().expect("an error").to_string()
}

fn signal_of(verdict: &Verdict) -> String {
    verdict.calls[0].signal.clone().expect("needs approval")
}

#[test]
fn request_repeats_the_recorded_clocks_seed_and_results_in_the_order_of_the_calls() {
    let mut trial = Trial::new();
    let first = trial.call([call(0, "price", "a"), call(1, "price", "b")]);
    trial.run.on_step("plan/1/price", Ok(br#"{"z":123456789012345678901234567890,"a":1}"#));
    assert!(!trial.run.is_round_over());
    trial.run.on_step("plan/0/price", Ok(b"null"));

    trial.now = Time::from_millis(1500);
    assert_eq!(trial.call([call(2, "price", "c")]).next.as_deref(), Some("plan/round/2"));
    trial.run.on_step("plan/2/price", Ok(b"3"));

    // Another worker's clock may be behind.
    trial.now = Time::from_millis(1200);
    let expected = format!(
        r#"{{"source":"the source","tools":["price","refund"],"clock_ms":1000,"seed":"{}","rounds":["#,
        first.seed
    ) + r#"{"clock_ms":1500,"results":["#
        + r#"{"call":0,"tool":"price","arguments":["a"],"keywords":{},"value":null},"#
        + r#"{"call":1,"tool":"price","arguments":["b"],"keywords":{},"#
        + r#""value":{"z":123456789012345678901234567890,"a":1}}]},"#
        + r#"{"clock_ms":1500,"results":["#
        + r#"{"call":2,"tool":"price","arguments":["c"],"keywords":{},"value":3}]}]}"#;
    assert_eq!(trial.request(), Ok(expected));
}

#[test]
fn null_is_a_value_and_an_error_has_its_line() {
    let verdict = Trial::new().answer(r#""value": null, "printed": "hi\n""#);
    assert_eq!(verdict.value.as_ref().map(Json::text), Some("null"));
    assert_eq!((verdict.printed.as_str(), verdict.runner.as_deref()), ("hi\n", Some("r1")));

    let raised = r#""error": {"type": "KeyError", "message": "'x'", "line": 3}"#;
    assert_eq!(error_of(&Trial::new().answer(raised)), "KeyError on line 3: 'x'");
}

#[test]
fn invalid_answer_is_a_result_and_makes_no_call() {
    let deep = format!(r#""value": {}{}"#, "[".repeat(65), "]".repeat(65));
    let calls = |calls: &[Value]| format!(r#""calls": {}"#, json!(calls));

    for members in [
        r#""value": NaN"#,
        r#""value": 1e999"#,
        r#""value": "\ud800""#,
        &deep,
        r#""printed": """#,
        r#""calls": []"#,
        r#""mismatch": "before any result""#,
        r#""value": 1, "calls": [{"call": 0, "tool": "price", "arguments": []}]"#,
        r#""calls": [{"call": 0, "tool": "price", "arguments": 1}]"#,
        r#""calls": [{"call": 0, "tool": "price", "arguments": [], "keywords": []}]"#,
        &calls(&[call(0, "price", "a"), call(1, "drop_table", "orders")]),
        &calls(&[call(0, "price", "a"), call(0, "price", "b")]),
    ] {
        let error = error_of(&Trial::new().answer(members));
        assert!(error.starts_with("RunnerError: "), "{members}: {error}");
    }
}

#[test]
fn runner_cannot_reuse_the_number_of_an_approved_call() {
    let mut trial = Trial::new();
    let signal = signal_of(&trial.call([call(0, "refund", "small")]));
    assert!(trial.run.on_signal(&signal, b"true"));
    trial.run.on_step("plan/0/refund", Ok(b"1"));

    assert!(error_of(&trial.call([call(0, "refund", "large")])).contains("do not increase"));
}

#[test]
fn approval_is_the_handlers_choice_and_has_a_name_that_cannot_be_foreseen() {
    let mut lying = call(0, "refund", "a");
    lying["signal"] = Value::Null;
    lying["once"] = json!(false);

    let mut trials = [1, 2].map(|seed| Trial::of(code(""), seed));
    let [one, other] = trials.each_mut().map(|trial| trial.call([lying.clone()]));
    assert!(signal_of(&one).starts_with("plan/0/approve-refund-") && one.calls[0].once);
    assert_ne!(signal_of(&one), signal_of(&other));

    let event = trials[0].run.approval_event("plan/0/check-refund").expect("an event");
    let expected = json!({
        "type": "approval", "signal": signal_of(&one), "call": 0, "tool": "refund",
        "args": ["a"], "keywords": {},
    });
    assert_eq!(serde_json::from_slice::<Value>(&event).expect("JSON"), expected);
    assert_eq!(trials[0].run.approval_event("plan/0/refund"), None);
}

#[test]
fn check_approves_nothing_and_its_failure_ends_the_call() {
    let mut trial = Trial::new();
    trial.call([call(0, "refund", "a")]);
    let check = "plan/0/check-refund";

    trial.run.on_step(check, Ok(b"true"));
    assert!(!trial.run.is_approved("plan/0/refund") && !trial.run.is_round_over());

    let refusal = Failure::permanent("the arguments do not fit").of_step(check.to_owned());
    trial.run.on_step(check, Err(&refusal));
    assert_eq!(trial.last_result()["error"], "the arguments do not fit");
}

#[test]
fn only_true_approves() {
    for (answer, reason) in [
        ("false", ""),
        ("1", ""),
        ("", ""),
        ("[true]", ""),
        ("True", ": True"),
        (r#""true""#, ": true"),
        ("too much", ": too much"),
    ] {
        let mut trial = Trial::new();
        let signal = signal_of(&trial.call([call(0, "refund", "a")]));

        assert!(!trial.run.on_signal(&signal, answer.as_bytes()), "{answer}");
        assert!(!trial.run.is_approved("plan/0/refund"));
        assert_eq!(trial.last_result()["error"], format!("the call was not approved{reason}"));
    }

    let mut trial = Trial::new();
    let signal = signal_of(&trial.call([call(0, "refund", "a"), call(1, "refund", "a")]));
    assert!(trial.run.on_signal(&signal, b"true\n"));
    assert!(trial.run.is_approved("plan/0/refund") && !trial.run.is_approved("plan/1/refund"));
}

#[test]
fn code_reads_only_a_permanent_error() {
    for (failure, expected) in [
        (Failure::permanent("PermanentError: no such order"), "no such order"),
        (Failure::retryable("cannot reach postgres://app:hunter2@db"), "the tool `price` failed"),
        (Failure::needs_repair("PermanentError: hunter2"), "the tool `price` failed"),
    ] {
        let mut trial = Trial::new();
        trial.call([call(0, "price", "a")]);

        trial.run.on_step("plan/0/price", Err(&failure.of_step("plan/0/price".to_owned())));
        assert_eq!(trial.last_result()["error"], expected);
    }
}

#[test]
fn results_of_one_round_share_the_limit() {
    let mut trial = Trial::new();
    trial.call([call(0, "price", "a"), call(1, "price", "b")]);
    let large = json!("x".repeat(600 << 10)).to_string();

    trial.run.admit_result("plan/0/price", large.as_bytes()).expect("fits");
    trial.run.admit_result("plan/1/price", br#""\udc00""#).expect_err("a lone surrogate");
    let refusal = trial.run.admit_result("plan/1/price", large.as_bytes()).expect_err("too much");
    assert!(refusal.is_permanent() && refusal.to_string().contains("1 MiB"), "{refusal}");

    trial.run.on_step("plan/0/price", Ok(large.as_bytes()));
    trial.run.on_step("plan/1/price", Err(&refusal.of_step("plan/1/price".to_owned())));
    assert!(trial.request().is_ok());
    assert!(error_of(&trial.call([call(2, "price", &large)])).contains("1 MiB"));
}

#[test]
fn limits_hold_whatever_the_runner_answers() {
    let calls = |count, tool, bytes| {
        let argument = "x".repeat(bytes);
        Trial::new().call((0..count).map(|number| call(number, tool, &argument)))
    };
    let printed = format!(r#""value": 1, "printed": "{}""#, "x".repeat(PRINTED_BYTES_MAX + 1));
    let talkative = Trial::new().answer(&printed);
    assert!(talkative.printed.len() <= PRINTED_BYTES_MAX);
    assert_eq!(calls(CALLS_MAX, "refund", 1).calls.len(), CALLS_MAX);

    for (verdict, limit) in [
        (talkative, "64 KiB"),
        (calls(CALLS_MAX + 1, "price", 1), "256 tool calls"),
        (calls(1, "refund", APPROVAL_BYTES_MAX), "48 KiB"),
    ] {
        let error = error_of(&verdict);
        assert!(error.starts_with("LimitError: ") && error.contains(limit), "{error}");
    }

    let long = Trial::of(code(&"#".repeat(SOURCE_BYTES_MAX + 1)), 1).request();
    assert!(long.expect_err("too long").contains("256 KiB"));
    let escaped = Trial::of(code(&"\0".repeat(SOURCE_BYTES_MAX)), 1).request();
    assert!(escaped.expect_err("too long as JSON").contains("1 MiB"));
}

#[test]
fn only_a_refused_input_is_a_limit() {
    let verdict_on = |error: RequestError| Trial::new().verdict_on(Err(&error.into()));

    let refused = verdict_on(RequestError::Agent(format!("{INPUT_REFUSED}the limit is 5 s")));
    assert_eq!(error_of(&refused.expect("a verdict")), "LimitError: the limit is 5 s");

    for outage in [
        RequestError::Agent("out of memory: the node's agents have used up their budget".into()),
        RequestError::Timeout("no reply".into()),
        RequestError::Unavailable("no quorum".into()),
        RequestError::Busy { what: "the runner".into(), retry_after_ms: 1 },
    ] {
        assert!(verdict_on(outage).expect_err("no verdict").is_retryable());
    }

    let absent = verdict_on(RequestError::NotFound("no agent".into())).expect_err("no verdict");
    assert!(absent.to_string().contains("`quorate agent install-runner python`"), "{absent}");
}

#[test]
fn mismatch_pauses_and_names_a_changed_runner() {
    let mut trial = Trial::new();
    trial.call([call(0, "price", "a")]);
    trial.run.on_step("plan/0/price", Ok(b"1"));

    let reply = br#"{"runner": "r2", "mismatch": "call 0 is another"}"#;
    let failure = trial.verdict_on(Ok(reply)).expect_err("no verdict");
    assert!(failure.pauses() && failure.to_string().contains("from r1 to r2"), "{failure}");
}

#[test]
fn handlers_mistakes_are_refused() {
    let names = |name: &str| vec![name.to_owned()];
    let without_options = Code { approve: Vec::new(), once: Vec::new(), ..code("") };

    for (name, code, defect) in [
        ("plan", Code { approve: names("refunds"), ..code("") }, "`approve` has `refunds`"),
        ("plan", Code { once: names("pay"), ..code("") }, "`once` has `pay`"),
        ("plan", Code { tools: names("look-up"), ..without_options.clone() }, "an identifier"),
        ("plan", Code { tools: names(""), ..without_options }, "an identifier"),
        ("plan", Code { once: vec!["refund".to_owned(); 1025], ..code("") }, "1024 tools"),
        (&"n".repeat(129), code(""), "128 bytes"),
    ] {
        let refusal = CodeRun::new(name, code).err().expect("invalid");
        assert!(refusal.pauses() && refusal.to_string().contains(defect), "{refusal}");
    }
}

#[test]
fn only_an_integer_beyond_64_bits_is_wide() {
    let is_wide = |text: &str| Json::parse(text.as_bytes()).expect("JSON").has_wide_integer();

    assert!(is_wide("18446744073709551616"));
    assert!(is_wide(r#"{"a\\": [1, -9223372036854775809]}"#));
    assert!(!is_wide(r#"[18446744073709551615, 1e30, "\",18446744073709551616,\""]"#));
}
