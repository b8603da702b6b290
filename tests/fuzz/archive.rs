//! Fuzzes the files that hold stored state: packs of tasks and of sessions, backups and snapshots.
//! The first byte selects the format. The target compresses and adds checksums itself, so that
//! mutations reach the decoders behind those.

#![no_main]

mod cold;
mod corpus;

use std::process::Command as Process;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_ledger::{
    AdoptedStatus, AgentAdoption, ArchiveRead, Assignment, Command, Ledger, Restorer, ShardCommand,
    TaskRead, Views,
};
use quorate_storage::{BackupItem, BackupReader};
use quorate_types::{
    AgentId, Digest, Faults, GroupId, Incarnation, Index, LoadSample, Payload, PolicyEpoch,
    ShardLayout, Submission, TaskId, TaskSpec, Time, Token,
};

const PACK: u8 = 0;
const PACK_BODY: u8 = 1;
const BACKUP_FRAMES: u8 = 2;
const SNAPSHOT: u8 = 3;
const SESSION_PACK: u8 = 4;
const SESSION_PARTS: u8 = 5;

/// Selects the group of a cluster with one shard. Lower numbers are those of a cluster with two.
const ONLY_GROUP: u8 = 3;

const PACK_HEADER_BYTES: usize = 10;
const BACKUP_HEADER: &[u8] = b"quorback\x01\0\0\0";
const TASKS: u64 = 3;

fn apply(ledger: &mut Ledger, command: ShardCommand) {
    let index = Index(ledger.index().0 + 1);
    ledger.apply(index, &Command::from(command).encode(Time(1))).expect("a valid entry");
}

fn ledger_with_agent() -> Ledger {
    let agent = AgentAdoption {
        agent: AgentId(1),
        incarnation: Incarnation(1),
        status: AdoptedStatus::Live,
        reason: String::new(),
        loss: None,
    };
    let mut ledger = Ledger::new(&Faults::none());
    apply(&mut ledger, ShardCommand::AdoptAgents { from: Index(1), agents: vec![agent] });
    ledger
}

/// Submits a task and leases it. `number` counts the ledger's earlier tasks.
fn begin(ledger: &mut Ledger, number: u64, spec: TaskSpec) -> (TaskId, Token) {
    apply(ledger, ShardCommand::submit(vec![Submission::new(spec, (1, 1, number))]));

    let task = TaskId::new(0, number);
    let assignment = Assignment {
        task,
        agent: AgentId(1),
        incarnation: Incarnation(1),
        policy_epoch: PolicyEpoch(0),
        policy: "policy".to_owned(),
        fallback: false,
        candidates: 1,
        load: LoadSample::default(),
        term_ms: 1,
        attester: None,
        version: None,
        pauses: false,
        pauses_once_begun: false,
        checks_replay: false,
    };
    apply(ledger, ShardCommand::Assign(vec![assignment]));
    (task, Token(number + 1))
}

fn views_of(ledger: Ledger) -> Views {
    let mut views = Views::new(ShardLayout::ONE);
    views.set(GroupId::SYSTEM, Arc::new(ledger));
    views
}

/// A state whose tasks are all archived, and their pack.
static ARCHIVED: LazyLock<(Views, Bytes)> = LazyLock::new(|| {
    let mut ledger = ledger_with_agent();
    for number in 0..TASKS {
        let spec = TaskSpec {
            idempotency_key: (number > 0).then(|| number.to_string()),
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ..TaskSpec::default()
        };
        let (task, token) = begin(&mut ledger, number, spec);
        let result = Payload::Inline("result".into());
        apply(&mut ledger, ShardCommand::Complete { task, token, result });
    }

    let draft = ledger.draft_packs(0).packs.pop().expect("a pack");
    let content = draft.content.clone();
    apply(&mut ledger, draft.into_command(Digest::of(&content)));
    assert_eq!(ledger.archived_tasks(), TASKS);
    (views_of(ledger), content)
});

fn seed() {
    let seed = |format: u8, bytes: &[u8]| corpus::seed(&[&[format], bytes].concat());
    let pack = &ARCHIVED.1;
    seed(PACK, pack);
    let body = lz4_flex::block::decompress(&pack[PACK_HEADER_BYTES..], 1 << 20);
    seed(PACK_BODY, &body.expect("a valid pack"));

    for pack in &cold::FIXTURE.packs {
        seed(SESSION_PACK, pack);
        seed(SESSION_PARTS, &cold::unpack(pack));
    }
    seed(SNAPSHOT, &[&[ONLY_GROUP], &cold::FIXTURE.ledger.snapshot()[..]].concat());

    for (name, first_group) in [
        ("v1/backup", 0),
        ("v4/backup", 0),
        ("v14/level26-backup", 0),
        ("v15/level27-backup", ONLY_GROUP),
    ] {
        let path = format!("{}/../fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let backup = Process::new("tar").args(["-xOzf", &path]).output().expect("tar runs").stdout;
        let (mut reader, _header) = BackupReader::open(&backup[..]).expect("a backup");
        while let Some(item) = reader.next_item().expect("a valid backup") {
            if let BackupItem::Group(group, snapshot) = item {
                let group = first_group + u8::try_from(group.group.0).expect("few groups");
                seed(SNAPSHOT, &[&[group], &snapshot[..]].concat());
            }
        }
        let (mut frames, mut rest) = (Vec::new(), &backup[BACKUP_HEADER.len()..]);
        while let Some((&[kind, length @ ..], later)) = rest.split_first_chunk::<5>() {
            let (payload, later) = later.split_at(u32::from_le_bytes(length) as usize);
            frames.push([&[kind], &payload[..payload.len().min(256)]].concat());
            rest = &later[4..];
        }
        frames[1..].windows(2).for_each(|two| {
            seed(BACKUP_FRAMES, &corpus::join([&frames[0], &two[0], &two[1]]));
        });
    }
}

fn load_pack(content: &[u8]) {
    for task in (0..TASKS).map(|number| TaskId::new(0, number)) {
        let mut read = ArchiveRead::new(ARCHIVED.0.clone(), TaskRead::Task(task));
        let wanted = read.wanted().pop().expect("the task is archived");
        let is_loaded = read.load(&wanted, content).is_ok();
        let views = read.into_views();
        assert_eq!(views.task(task).map(|task| task.id), is_loaded.then_some(task));
        assert_eq!(views.is_archived(task), !is_loaded);
    }
}

fn read_backup(frames: &[u8]) {
    let mut backup = BACKUP_HEADER.to_vec();
    let frames = corpus::split(frames).filter_map(<[u8]>::split_first);
    for (number, (kind, payload)) in (0_u64..).zip(frames) {
        let frame = [&[*kind], &(payload.len() as u32).to_le_bytes()[..], payload].concat();
        let sum = crc32fast::hash(&[&number.to_le_bytes(), &frame[..]].concat());
        backup.extend(frame.into_iter().chain(sum.to_le_bytes()));
    }
    let Ok((mut reader, _header)) = BackupReader::open(&backup[..]) else { return };
    while let Ok(Some(item)) = reader.next_item() {
        if let BackupItem::Blob(digest, content) = item {
            assert_eq!(Digest::of(&content), digest);
        }
    }
}

fn empty_ledger(group: u8) -> Ledger {
    match group % (ONLY_GROUP + 1) {
        ONLY_GROUP => Ledger::new(&Faults::none()),
        group => {
            let layout = ShardLayout::new(2).expect("a valid count");
            Ledger::for_group(layout, GroupId(group.into()), &Faults::none())
        }
    }
}

/// Restores as a follower does. The size of the parts changes with every mutation.
fn restore_in_parts(group: u8, snapshot: &[u8]) -> Option<Ledger> {
    let part_bytes = 1 + usize::from(Digest::of(snapshot).0[0]);
    let mut restorer = Restorer::new(empty_ledger(group));
    for part in snapshot.chunks(part_bytes) {
        restorer.push(part).ok()?;
    }
    restorer.finish().ok()
}

fn restore(group: u8, snapshot: &[u8]) {
    let whole = Ledger::restore(empty_ledger(group), snapshot).ok();
    let streamed = restore_in_parts(group, snapshot);
    assert_eq!(streamed.map(|it| it.digest()), whole.as_ref().map(|it| it.digest()));

    let Some(ledger) = whole else { return };
    assert_eq!(ledger.digest(), ledger.recompute_digest());
    let again = Ledger::restore(empty_ledger(group), &ledger.snapshot()).expect("its own snapshot");
    assert_eq!(again.digest(), ledger.digest());
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    match bytes {
        [PACK, content @ ..] => load_pack(content),
        [PACK_BODY, body @ ..] => {
            let (length, block) = (body.len() as u32, lz4_flex::block::compress(body));
            load_pack(&[&b"QPAK\0\x01"[..], &length.to_be_bytes(), &block].concat());
        }
        [BACKUP_FRAMES, frames @ ..] => read_backup(frames),
        [SNAPSHOT, group, snapshot @ ..] => restore(*group, snapshot),
        [SESSION_PACK, content @ ..] => cold::load(content),
        [SESSION_PARTS, parts @ ..] => cold::load(&cold::pack(parts)),
        _other => {}
    }
});
