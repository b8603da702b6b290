//! Every frame of a worker's stream keeps the encoding of its frozen sample.

use quorate_types::broadcast::BroadcastDelivery;
use quorate_types::http::{
    CallReport, DeferCall, DeferTask, EventInput, PauseTask, PublishEvents, Registered,
    Registration, ReportProgress, ResultEffects, TaskReport,
};
use quorate_types::passthrough::{RequestHead, ResponseHead};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::routing::AgentProfile;
use quorate_types::session::{PageVersion, SessionId, StateAppends, StateChanges, StatePage};
use quorate_types::task_event::{EventDrop, EventsPublished};
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::{OutputPart, Work};
use quorate_types::worker_stream::{
    Credits, Entry, EntryBody, Finish, Language, NewTask, NodeFrame, NodeStatus, RunnerCall,
    StateRead, StateSource, SuccessorQuery, WorkAnswer, WorkRequest, WorkerFrame, Write,
};
use quorate_types::workflow::{JournalPage, SaveExtension, Wait};

use super::samples::{Samples, all, variants, wrap};
use super::stream::{CALL, check_frames, worker_call};
use super::values::*;
use super::workflow_values::{journal_entries, journal_written};

const WORKER: Registered = Registered { id: AGENT, incarnation: INCARNATION };

fn events() -> Vec<EventInput> {
    vec![EventInput::new(4, "hello".into(), true)]
}

fn changes() -> StateChanges {
    [("set".into(), Some(inline())), ("deleted".into(), None)].into()
}

fn appends() -> StateAppends {
    [("history".into(), BLOB)].into()
}

fn part() -> OutputPart {
    OutputPart { offset: 5, bytes: "hello".into() }
}

fn runner_call(language: Language) -> Box<RunnerCall> {
    Box::new(RunnerCall {
        task: task(),
        token: Some(TOKEN),
        namespace: "team".into(),
        trace: TRACE,
        language,
        request: "{}".into(),
    })
}

fn problem() -> Box<Problem> {
    Box::new(Problem::new(ProblemKind::Conflict, "why", "what next"))
}

fn worker_registration() -> Box<Registration> {
    Box::new(Registration {
        namespace: Some("team".into()),
        name: "indexer".into(),
        capabilities: vec!["index".into()],
        slots: 4,
        standby_for: Some("primary".into()),
        calls: true,
        queues: ["nightly".into()].into(),
        swarms: ["all".into()].into(),
    })
}

fn profile() -> Box<AgentProfile> {
    let mut profile = AgentProfile::default();
    profile.weight = Some(2);
    profile.version = Some("v1".into());
    profile.failing = Some(["index".into()].into());
    Box::new(profile)
}

fn write() -> Box<Write> {
    let new_task = || NewTask { options: r#"{"queue":"nightly"}"#.into(), input: inline() };
    let extension = SaveExtension { save: "$save/1".into(), keys: vec!["history".into()] };
    let bodies = variants!(EntryBody;
        "value" => Value { value: BLOB, types: Some("{}".into()), took_ms: 1 },
        "error" => Error { error: "why".into(), cause: "{}".into(), took_ms: 2 },
        "child" => Child { task: new_task(), detached: true },
        "send" => Send(new_task()),
        "signal" => Signal(Some(3)),
        "sleep" => Sleep(4),
        "save" => Save { state: changes(), append: appends(), extends: Some(Box::new(extension)) },
    );
    let entries = bodies.into_iter().map(|(name, body)| Entry { name, began_after: Some(4), body });

    Box::new(Write {
        task: task(),
        token: TOKEN,
        after: 5,
        entries: entries.collect(),
        handled: vec!["old".into()],
        suspend: Some(Wait { on: vec!["child".into(), "sleep".into()], need: Some(1) }),
        events: events(),
    })
}

fn finish() -> Box<Finish> {
    let result = Some(inline());
    let report = TaskReport { task: task(), token: TOKEN, result, error: None, retry: true };
    let mut effects = ResultEffects::new(task(), TOKEN, changes(), events());
    effects.append = appends();
    Box::new(Finish { agent: WORKER, report, effects: Some(effects), refills: true })
}

fn state_reads() -> Samples<WorkRequest> {
    let sources = variants!(StateSource;
        "lease" => Lease(task(), TOKEN),
        "session" => Session(SessionId::new("team", "chat", "customer-42")),
    );
    let reads = variants!(StateRead;
        "key" => Key("history".into(), Some(3)),
        "page" => Page("cursor".into()),
    );

    let request = |((name, source), read)| {
        (format!("read-state/{name}"), WorkRequest::ReadState(Box::new(source), read))
    };
    sources.into_iter().zip(all(reads)).map(request).collect()
}

#[test]
fn worker_frames_match_frozen_samples() {
    let credits = Credits {
        agent: WORKER,
        max: 8,
        max_leases: Some(6),
        max_calls: Some(7),
        is_standing: true,
        wait_ms: 5_000,
        holding: vec![TOKEN],
        running: vec![CALL],
    };
    let successor = SuccessorQuery {
        agent: WORKER,
        namespace: "team".into(),
        capabilities: vec!["index".into()],
        queue: "nightly".into(),
    };
    let drops = vec![EventDrop { seq: 3, ranges: vec![[1, 2]] }];
    let head = Some(Box::new(ResponseHead::new(200, Vec::new())));
    let lease = Box::new(StateSource::Lease(task(), TOKEN));

    let mut requests = variants!(WorkRequest;
        "register" => Register {
            key: "once".into(), registration: worker_registration(), profile: profile(),
        },
        "deregister" => Deregister(WORKER),
        "find-replacement" => FindReplacement(WORKER, "indexer".into()),
        "find-successor" => FindSuccessor(Box::new(successor)),
        "metrics" => Metrics(WORKER, [("queue".into(), 1.5.into())].into()),
        "credits" => Credits(Box::new(credits)),
        "renew" => Renew(task(), TOKEN),
        "write" => Write(write()),
        "read-journal" => ReadJournal { task: task(), after: 5, token: Some(TOKEN) },
        "read-state" => ReadState(lease, StateRead::Key("total".into(), None)),
        "cancelling" => Cancelling(vec![task()]),
        "publish" => Publish(task(), PublishEvents { token: TOKEN, events: events(), drops }),
        "output" => Output(task(), TOKEN, part()),
        "progress" => Progress(task(), ReportProgress {
            token: TOKEN, done_ppm: 500_000, note: "half".into(),
        }),
        "finish" => Finish(finish()),
        "defer" => Defer(task(), DeferTask { token: TOKEN, delay_ms: 60, reason: "why".into() }),
        "pause" => Pause(task(), PauseTask::new(TOKEN, "why".into())),
        "run-code/python" => RunCode(runner_call(Language::Python)),
        "run-code/javascript" => RunCode(runner_call(Language::JavaScript)),
        "reply" => Reply(Box::new(CallReport::new(CALL, failure()))),
        "reply-part" => ReplyPart { call: CALL, part: part(), is_last: true },
        "respond" => Respond { call: CALL, head, part: part(), is_last: false },
        "defer-call" => DeferCall(CALL, DeferCall { delay_ms: 60, reason: "why".into() }),
    );
    requests.extend(state_reads());

    let frames =
        wrap("request", requests, |request| WorkerFrame { id: 11, timeout_ms: 500, request });
    check_frames("worker-frames", &frames);
}

fn work() -> Work {
    let lease = LeaseView {
        task: task(),
        agent: AGENT,
        incarnation: INCARNATION,
        token: TOKEN,
        policy_epoch: EPOCH,
        term_ms: 10_000,
        attempt: 2,
    };
    let state = Some([("total".into(), inline())].into());
    let grant = LeaseGrant { lease, spec: task_spec(), state, journal: Some(journal_entries()) };
    let broadcast = BroadcastDelivery {
        after_calls: 1,
        id: CALL,
        deadline_ms: 500,
        head: "head".into(),
        body: "hello".into(),
    };

    Work {
        leases: vec![grant],
        calls: vec![worker_call()],
        cancelled: vec![CALL],
        heads: vec![(CALL, RequestHead::new("POST".into(), "/chat".into(), None, Vec::new()))],
        broadcasts: vec![broadcast],
    }
}

#[test]
fn node_frames_match_frozen_samples() {
    let leader = Some("https://node-1:7700".into());
    let mut frames = variants!(NodeFrame;
        "status" => Status(NodeStatus { is_draining: true, is_ready: false, leader }),
        "refused" => Answer(11, Err(problem())),
        "work" => Work(work()),
        "part" => Part { bytes: "hello".into(), is_last: true },
        "closed" => Closed(problem()),
    );

    let mut page = StatePage::default();
    page.values.insert("history".into(), BLOB);
    page.cursor = Some("cursor".into());
    page.offset = 3;
    page.version = Some(PageVersion { read_at: INDEX, grown_since: INDEX });
    let answers = variants!(WorkAnswer;
        "done" => Done,
        "registered" => Registered(WORKER),
        "found" => Found(true),
        "written" => Written(journal_written()),
        "journal" => Journal(JournalPage { entries: journal_entries(), more: true }),
        "state" => State(Box::new(page)),
        "cancelling" => Cancelling(vec![task()]),
        "published" => Published(EventsPublished { next: 5, stored_outside_steps: 2 }),
        "runner-reply" => RunnerReply(Ok("{}".into())),
        "runner-reply/failed" => RunnerReply(Err(problem())),
    );
    frames.extend(wrap("answer", answers, |answer| NodeFrame::Answer(11, Ok(answer))));

    check_frames("node-frames", &frames);
}
