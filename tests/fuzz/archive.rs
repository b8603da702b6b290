//! Fuzzes the files that hold archived state: packs of tasks, backups, and the snapshots in them.
//! The first byte selects the format. The target compresses and adds checksums itself, so that
//! mutations reach the decoders behind those.

#![no_main]

mod corpus;

use std::process::Command as Process;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_ledger::{
    AdoptedStatus, AgentAdoption, ArchiveRead, Assignment, Command, Ledger, ShardCommand, TaskRead,
    Views,
};
use quorate_storage::{BackupItem, BackupReader};
use quorate_types::{
    AgentId, Digest, Faults, GroupId, Incarnation, Index, LoadSample, Payload, PolicyEpoch,
    ShardLayout, Submission, TaskDefinition, TaskId, Time, Token,
};

const PACK: u8 = 0;
const PACK_BODY: u8 = 1;
const BACKUP_FRAMES: u8 = 2;
const SNAPSHOT: u8 = 3;

const PACK_HEADER_BYTES: usize = 10;
const BACKUP_HEADER: &[u8] = b"quorback\x01\0\0\0";
const TASKS: u64 = 3;

/// A state whose tasks are all archived, and their pack.
static ARCHIVED: LazyLock<(Views, Bytes)> = LazyLock::new(|| {
    let mut ledger = Ledger::new(&Faults::none());
    let apply = |ledger: &mut Ledger, command: ShardCommand| {
        let index = Index(ledger.index().0 + 1);
        ledger.apply(index, &Command::from(command).encode(Time(1))).expect("a valid entry");
    };
    let (agent, incarnation) = (AgentId(1), Incarnation(1));
    let (status, reason) = (AdoptedStatus::Live, String::new());
    let agents = vec![AgentAdoption { agent, incarnation, status, reason, loss: None }];
    apply(&mut ledger, ShardCommand::AdoptAgents { from: Index(1), agents });
    for number in 0..TASKS {
        let spec = TaskDefinition {
            idempotency_key: (number > 0).then(|| number.to_string()),
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ..TaskDefinition::default()
        };
        apply(&mut ledger, ShardCommand::Submit(vec![Submission::new(spec, (1, 1, number))]));
        let (task, token) = (TaskId::new(0, number), Token(number + 1));
        let assignment = Assignment {
            task,
            agent,
            incarnation,
            policy_epoch: PolicyEpoch(0),
            policy: "policy".to_owned(),
            fallback: false,
            candidates: 1,
            load: LoadSample::default(),
            term_ms: 1,
            attester: None,
            version: None,
            pauses: false,
        };
        apply(&mut ledger, ShardCommand::Assign(vec![assignment]));
        let result = Payload::Inline("result".into());
        apply(&mut ledger, ShardCommand::Complete { task, token, result });
    }
    let draft = ledger.draft_packs(0).packs.pop().expect("a pack");
    let content = draft.content.clone();
    apply(&mut ledger, draft.into_command(Digest::of(&content)));
    assert_eq!(ledger.archived_tasks(), TASKS);
    let mut views = Views::new(ShardLayout::ONE);
    views.set(GroupId::SYSTEM, Arc::new(ledger));
    (views, content)
});

fn seed() {
    let seed = |format: u8, bytes: &[u8]| corpus::seed(&[&[format], bytes].concat());
    let pack = &ARCHIVED.1;
    seed(PACK, pack);
    let body = lz4_flex::block::decompress(&pack[PACK_HEADER_BYTES..], 1 << 20);
    seed(PACK_BODY, &body.expect("a valid pack"));
    for name in ["v1/backup", "v4/backup", "v14/level26-backup"] {
        let path = format!("{}/../fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let backup = Process::new("tar").args(["-xOzf", &path]).output().expect("tar runs").stdout;
        let (mut reader, _header) = BackupReader::open(&backup[..]).expect("a backup");
        while let Some(item) = reader.next_item().expect("a valid backup") {
            if let BackupItem::Group(group, snapshot) = item {
                let group = u8::try_from(group.group.0).expect("few groups");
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

fn restore(group: u8, snapshot: &[u8]) {
    let layout = ShardLayout::new(2).expect("a valid count");
    let empty = || Ledger::for_group(layout, GroupId((group % 3).into()), &Faults::none());
    let Ok(ledger) = Ledger::restore(empty(), snapshot) else { return };
    assert_eq!(ledger.digest(), ledger.recompute_digest());
    let again = Ledger::restore(empty(), &ledger.snapshot()).expect("its own snapshot");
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
        _other => {}
    }
});
