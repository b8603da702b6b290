//! Every log command keeps the encoding of its frozen sample.

#[path = "../../../../../tests/fixtures/samples.rs"]
mod samples;
#[path = "../../../../../tests/fixtures/session_values.rs"]
mod session_values;
#[path = "../../../../../tests/fixtures/values.rs"]
mod values;
#[path = "../../../../../tests/fixtures/workflow_values.rs"]
mod workflow_values;

use quorate_types::agent::Promote;
use quorate_types::kv::KvRequest;
use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::OnError;
use quorate_types::recovery::{Loss, NextAttempt, TaskSelector};
use quorate_types::rotation::{RotationStep, SecretId};
use quorate_types::service::{Erasure, PackRewrite, SessionPack, SessionPart, Span};
use quorate_types::view::Submitted;
use quorate_types::{RequestError, Submission, TaskId, cbor};

use self::samples::{Samples, all, check, variants, wrap};
use self::session_values::*;
use self::values::*;
use self::workflow_values::*;
use crate::shard::task::RecoveryState;
use crate::{
    Activate, AdoptedStatus, Advance, AgentAdoption, Assignment, AuditNote, ClusterCommand,
    ClusterMember, Command, LostAttempt, NodeDown, NodeUp, Offer, Outcome, PolicyAdoption,
    Reservation, RetireAgent, Revert, SetCapabilities, ShardCommand, SystemCommand,
};
use crate::{DeploymentCommand, ScheduleCommand, ScheduleStep};

fn system_commands() -> Samples<SystemCommand> {
    let member = || ClusterMember {
        id: NODE,
        name: "node-3".into(),
        peer: "peer-3".into(),
        address: "192.0.2.3:7000".into(),
    };
    let activate = || Activate {
        slot: "balancer".into(),
        name: "fewest".into(),
        digest: DIGEST,
        world: "quorate:balancer@0.1.0".into(),
        config: "{}".into(),
        rules: Default::default(),
    };
    let origin = PluginOrigin { publisher: PUBLISHER, name: "fewest".into(), version: version() };
    let mut commands = variants!(SystemCommand;
        "node-up" => NodeUp(NodeUp {
            node: NODE,
            name: "node-3".into(),
            api: Some("127.0.0.1:7400".into()),
            shards: 2,
            boot: u64::MAX,
        }),
        "node-down" => NodeDown(NodeDown {
            node: NODE, incarnation: INCARNATION, reason: "why".into(),
        }),
        "register-agent" => RegisterAgent(agent_spec()),
        "retire-agent" => RetireAgent(RetireAgent {
            agent: AGENT, incarnation: INCARNATION, reason: "why".into(),
        }),
        "activate-policy" => ActivatePolicyV1(activate()),
        "raise-feature-level" => RaiseFeatureLevel(9),
        "seed-members" => SeedMembers(vec![member()]),
        "admit-member" => AdmitMember(member()),
        "remove-member" => RemoveMember(NODE),
        "reserve-voters" => ReserveVoters(Reservation { group: GROUP, voters: [NODE].into() }),
        "offer-policy" => OfferPolicy(Offer {
            activate: activate(), plan: plan(), origin: Some(Box::new(origin)),
        }),
        "offer-policy-unsigned" => OfferPolicy(Offer {
            activate: activate(), plan: plan(), origin: None,
        }),
        "offer-policy-rules" => OfferPolicy(Offer {
            activate: Activate { rules: PolicyRules::new(OnError::Reject, Some(50_000)), ..activate() },
            plan: plan(),
            origin: None,
        }),
        "advance-policy" => AdvancePolicy(Advance {
            slot: "balancer".into(), epoch: EPOCH, stage: 1,
        }),
        "revert-policy" => RevertPolicy(Revert {
            slot: "balancer".into(), epoch: EPOCH, reason: "why".into(), automatic: true,
        }),
        "change-library" => ChangeRegistry(all(library_changes()).remove(0)),
        "note" => Audit(AuditNote {
            operation: "apply".into(), subject: "fewest".into(), denied: Some("why".into()),
        }),
        "set-capabilities" => SetCapabilities(SetCapabilities {
            agent: AGENT, incarnation: INCARNATION, capabilities: capabilities(), version: None,
        }),
        "cluster" => Cluster(ClusterCommand::Drain(NODE, false)),
        "deployment" => Deployment(crate::DeploymentCommand::Place(Vec::new())),
        "set-secret" => SetSecret(scoped_name(), encrypted_secret()),
        "remove-secret" => RemoveSecret(scoped_name()),
        "rotate-secret" => RotateSecret(RotationStep::Start { old: SecretId(7), new: SecretId(8) }),
        "reencrypt-secrets" => ReencryptSecrets(vec![crate::Reencrypted {
            id: scoped_name(),
            replaces: encrypted_secret().without_ciphertext(),
            value: encrypted_secret(),
        }]),
        "review-policy" => ReviewPolicy(crate::Review {
            slot: "balancer".into(), epoch: EPOCH, publisher: Some(PUBLISHER), reads_request: true,
        }),
        "remove-slot" => RemoveSlot("balancer/capability=llm".into()),
        "register" => Register(registration()),
        "register-with-profile" => Register(quorate_types::agent::Registration {
            profile: quorate_types::routing::AgentProfile::new([("zone".into(), "a".into())].into(), Some(3), true),
            ..registration()
        }),
        "register-with-options" => Register(quorate_types::agent::Registration {
            options: agent_options(),
            ..registration()
        }),
        "set-liveness" => SetLiveness(liveness_changes()),
        "move-agents" => MoveAgents(vec![crate::AgentMove {
            agent: AGENT, incarnation: INCARNATION, node: NODE,
        }]),
        "swarm-join" => Swarm(quorate_types::swarm::SwarmChange::Join {
            namespace: "team".into(), swarm: "reviewers".into(), agents: vec!["a7".into()],
        }),
        "swarm-leave" => Swarm(quorate_types::swarm::SwarmChange::Leave {
            namespace: "team".into(), swarm: "reviewers".into(), agents: vec!["a7".into()],
        }),
        "swarm-step-down" => Swarm(quorate_types::swarm::SwarmChange::StepDown(AGENT, TOKEN)),
        "remove-agents" => RemoveAgents { absent_ms: 86_400_000 },
        "promote-standby" => Promote(Promote::Standby(AGENT), "why".into()),
        "replace-primary" => Promote(Promote::Replace(AGENT, INCARNATION), "why".into()),
    );
    let mut cluster = variants!(ClusterCommand;
        "change-access" => ChangeAccess(all(access_changes()).remove(0)),
        "join" => Join(Some(DIGEST), member()),
        "set-address" => SetAddress(NODE, "node-3:7401".into()),
        "drain" => Drain(NODE, true),
        "record-backup" => RecordBackup(TIME),
        "stopping" => Stopping(NODE, INCARNATION),
        "join-worker" => JoinWorker(member()),
        "admit-worker" => AdmitWorker(member()),
        "admit-restricted" => AdmitRestricted(member()),
        "set-labels" => SetLabels(NODE, [("zone".into(), "a".into())].into()),
        "restrict" => Restrict(NODE, restriction()),
        "reserve-chosen" => ReserveChosen(Reservation { group: GROUP, voters: [NODE].into() }),
    );
    cluster.extend(wrap("change-access", access_changes(), ClusterCommand::ChangeAccess));
    commands.extend(wrap("cluster", cluster, SystemCommand::Cluster));
    let (id, replicas) = (deployment_name, quorate_types::deployment::Replicas::EveryNode);
    let deployments = variants!(DeploymentCommand;
        "deploy" => Deploy(Box::new(crate::NewDeployment {
            id: id(),
            plugin: "crier".into(),
            digest: DIGEST,
            origin: Some(PluginOrigin { publisher: PUBLISHER, name: "crier".into(), version: version() }),
            spec: deployment_spec(),
            from_source: false,
        })),
        "deploy-from-source" => Deploy(Box::new(crate::NewDeployment {
            id: id(), plugin: "crier".into(), digest: DIGEST, origin: None, from_source: true,
            spec: deployment_spec(),
        })),
        "set-versions" => SetVersions(replica_versions()),
        "free" => Free(crate::UnusedVersions { id: id(), revision: quorate_types::Index(9), digests: vec![DIGEST] }),
        "deploy-with-variables" => Deploy(Box::new(crate::NewDeployment {
            id: id(), plugin: "crier".into(), digest: DIGEST, origin: None, from_source: false,
            spec: deployment_spec_with_variables(),
        })),
        "deploy-with-files" => Deploy(Box::new(crate::NewDeployment {
            id: id(), plugin: "crier".into(), digest: DIGEST, origin: None, from_source: false,
            spec: deployment_spec_with_files(),
        })),
        "deploy-with-tcp" => Deploy(Box::new(crate::NewDeployment {
            id: id(), plugin: "crier".into(), digest: DIGEST, origin: None, from_source: false,
            spec: deployment_spec_with_tcp(),
        })),
        "deny" => Deny(id(), "why".into()),
        "scale" => Scale(id(), replicas),
        "undeploy" => Undeploy(id()),
        "roll-back" => RollBack(id(), Some(DIGEST)),
        "report" => Report(id(), node_report()),
        "place" => Place(vec![crate::Placement {
            id: id(), base: quorate_types::Index(9), remove: vec![1], stop: vec![2], add: vec![NODE],
        }]),
    );
    commands.extend(wrap("deployment", deployments, SystemCommand::Deployment));
    commands.extend(wrap("change-library", library_changes(), SystemCommand::ChangeRegistry));
    commands
}

fn deployment_spec_with_files() -> quorate_types::deployment::DeploymentSpec {
    let mut spec = deployment_spec();
    spec.args = vec!["--format=json".into()];
    spec.mounts.insert("/data".into(), quorate_types::deployment::Mount::new(DIGEST, true));
    spec.tmp_bytes = Some(1 << 20);
    spec.memory_bytes = Some(256 << 20);
    spec.success_statuses = [1].into();
    spec.stream_output = true;
    spec
}

fn deployment_spec_with_tcp() -> quorate_types::deployment::DeploymentSpec {
    let mut spec = deployment_spec();
    spec.http_public = true;
    spec.tcp = vec!["db.internal:5432".into()];
    spec
}

fn batched_submissions() -> Vec<Submission> {
    let delayed = Submission { counts_lost: true, delay_ms: 5, ..submissions().remove(0) };
    let again = Submission { nonce: (7, 8, 9), ..delayed.clone() };
    [submissions(), vec![delayed, again]].concat()
}

fn shard_commands() -> Samples<ShardCommand> {
    let assignment = |attester| Assignment {
        task: task(),
        agent: AGENT,
        incarnation: INCARNATION,
        policy_epoch: EPOCH,
        policy: "fewest".into(),
        fallback: true,
        candidates: 3,
        load: READING,
        term_ms: 10_000,
        attester,
        version: None,
        pauses: false,
        pauses_once_begun: false,
        checks_replay: false,
    };
    let adoption = |status| AgentAdoption {
        agent: AGENT,
        incarnation: INCARNATION,
        status,
        reason: "why".into(),
        loss: None,
    };
    let states = variants!(AdoptedStatus;
        "live" => Live, "retired" => Retired, "forgotten" => Evicted, "standby" => Standby,
    );
    let mut agents: Vec<_> = all(states).into_iter().map(adoption).collect();
    let standby = AgentAdoption { loss: Some(Loss::Node), ..agents.remove(3) };
    let losses = variants!(Loss;
        "worker" => Worker, "timeout" => Timeout, "released" => Released, "node" => Node,
    );
    let nexts = variants!(NextAttempt; "after" => After(5), "own" => Default, "end" => GiveUp);
    let mut plans = all(nexts).into_iter().map(recovery_plan);
    let lost = |loss| LostAttempt {
        task: task(),
        token: TOKEN,
        loss,
        reason: "why".into(),
        shared: true,
        spares_suspect: false,
        plan: plans.next(),
    };
    let anonymous =
        KvRequest { namespace: "team".into(), request_id: None, operations: Vec::new() };
    variants!(ShardCommand;
        "submit" => SubmitTasksV1(submissions()),
        "submit-batches" => SubmitTasksV2(crate::TaskBatch::group(batched_submissions())),
        "submit-tasks" => SubmitTasks(crate::TaskBatch::group(batched_submissions())),
        "write-with-notes" => WriteJournalV2(noted_write()),
        "write-with-ancestors" => WriteJournal(noted_write()),
        "write-beyond-limit" => WriteBeyondLimit(noted_write()),
        "keep-dead-letters" => KeepDeadLetters,
        "retry-archived" => RetryArchived(unarchived(), crate::Retry::Task(task())),
        "retry-archived-from" => RetryArchived(unarchived(), crate::Retry::From(task(), "pay".into())),
        "retry-with-result" => RetryArchived(unarchived(), crate::Retry::WithResult(task(), "pay".into(), "7".into())),
        "retry-listed" => RetryArchived(unarchived(), crate::Retry::Listed {
            tasks: vec![task()], state: quorate_types::TaskState::DeadLetter, next: Some(task()),
        }),
        "write-while-leaving" => WriteWhileLeaving(noted_write()),
        "pause" => Pause(quorate_types::run::Pause { task: task(), token: TOKEN, reason: "why".into(), until_retry: false }),
        "resume" => Resume(vec![crate::Resumption { task: task(), attempts: 2, version: Some("v2".into()) }]),
        "retry-paused" => RetryPaused(TaskSelector::Id(task())),
        "cancel-with-outcome" => CancelTasks(TaskSelector::Id(task()), 1500),
        "cancel-and-compensate" => CancelAndCompensate(TaskSelector::Id(task())),
        "pause-until-retry" => Pause(quorate_types::run::Pause { task: task(), token: TOKEN, reason: "why".into(), until_retry: true }),
        "assign-with-safe-defaults" => Assign(vec![Assignment { pauses_once_begun: true, checks_replay: true, ..assignment(None) }]),
        "stop-turn" => StopTurn(session_id(), task(), true),
        "use-disk" => UseDisk,
        "keep-events" => KeepEvents,
        "skip-time-with-turns" => SkipTime("team".into(), 86_400_000),
        "adopt-session-pack" => AdoptSessionPack(session_pack()),
        "thaw-journal" => ThawJournal(TaskId(5), vec![("step".to_owned(), "value".into())]),
        "thaw-state" => ThawState(session_id(), vec![("key".to_owned(), "value".into())]),
        "submit-turns" => SubmitTasks(crate::TaskBatch::group(vec![turn()])),
        "write-with-events" => WriteJournalV2(sending_write()),
        "finish-turn" => FinishV1 { namespace: None, attempts: vec![(end_of_turn(), None)] },
        "finish-or-defer" => Finish { namespace: None, attempts: vec![(end_of_turn(), None)] },
        "complete-or-defer" => CompleteOrDefer(task(), TOKEN, Default::default()),
        "configure-session" => ConfigureSession(session_id(), SESSION_SETTINGS),
        "remove-session" => RemoveSession(session_id(), true),
        "deliver" => Deliver(delivery()),
        "delivered" => Delivered(quorate_types::GroupId(1), 5),
        "remove-subtrees" => RemoveSubtrees(vec![task()]),
        "retry-from" => RetryFrom(task(), "upload".into()),
        "skip-time" => SkipTimeV1("team".into(), 86_400_000),
        "assign" => Assign(vec![assignment(Some(WITNESS)), assignment(None)]),
        "assign-if" => AssignIf(DIGEST, vec![assignment(None)]),
        "complete" => Complete { task: task(), token: TOKEN, result: inline() },
        "attest-result" => Attest {
            task: task(), token: TOKEN, found: Ok(BLOB), signature: SIGNATURE,
        },
        "attest-failure" => Attest {
            task: task(), token: TOKEN, found: failure(), signature: SIGNATURE,
        },
        "fail" => Fail { task: task(), token: TOKEN, error: "failed".into(), retry: true },
        "expire" => Expire { leases: vec![(task(), TOKEN)], reason: "why".into() },
        "cancel" => Cancel(task()),
        "adopt-agents" => AdoptAgents { from: INDEX, agents },
        "adopt-policy" => AdoptPolicy(PolicyAdoption {
            slot: "balancer".into(), epoch: EPOCH, name: "fewest".into(),
        }),
        "adopt-scopes" => AdoptScopes {
            from: INDEX,
            slots: vec![PolicyAdoption {
                slot: "balancer/capability=llm".into(), epoch: EPOCH, name: "fewest".into(),
            }],
        },
        "sweep" => SweepV1,
        "kv" => Kv(vec![kv_request(), anonymous]),
        "kv-expire" => KvExpire(vec![lease()]),
        "submit-counting-losses" => SubmitTasksV1(vec![Submission { counts_lost: true, ..submissions().remove(0) }]),
        "adopt-standby" => AdoptAgents { from: INDEX, agents: vec![standby] },
        "fail-planned" => FailPlanned {
            task: task(), token: TOKEN, error: "failed".into(), retry: true,
            plan: recovery_plan(NextAttempt::After(5)),
        },
        "lose" => Lose(all(losses).into_iter().map(lost).collect()),
        "lose-sparing-suspect" => Lose(vec![LostAttempt {
            task: task(), token: TOKEN, loss: Loss::Worker, reason: "why".into(), shared: true,
            spares_suspect: true, plan: None,
        }]),
        "retry-tasks" => RetryTasks(TaskSelector::Id(task())),
        "remove-tasks" => RemoveTasks(task_filter_page()),
        "finish" => FinishV1 {
            namespace: Some("team".into()),
            attempts: vec![(
                quorate_types::worker::AttemptEnd {
                    task: task(), token: TOKEN, result: failure(), signature: Some(SIGNATURE), effects: None,
                },
                Some(recovery_plan(NextAttempt::After(5))),
            )],
        },
        "submit-with-delay" => SubmitTasksV1(vec![Submission { delay_ms: 5, ..submissions().remove(0) }]),
        "remove-labelled-tasks" => RemoveTasks(TaskSelector::Matching {
            namespace: "team".into(), state: None, queue: None, from: None,
            labels: ["a=1", "b"].map(|label| label.parse().expect("a filter")).into(),
            capabilities: vec!["echo".into()],
        }),
        "set-limits" => SetLimits(crate::TaskLimits { open_max: 7, open_bytes_max: 900 }),
        "write-journal" => WriteJournalV1(journal_write()),
        "change-quota" => ChangeQuota(quota_change(), 4),
        "sweep-by-namespace" => Sweep,
        "archive" => ArchiveV1(DIGEST, vec![(task(), u64::MAX)]),
        "archive-with-filter" => Archive(DIGEST, vec![(task(), 7)], "filter".into()),
        "trim-archive" => TrimArchive(1000),
        "record-blobs" => RecordBlobs(vec![(quorate_types::Digest([0xd1; 32]), 9)]),
        "change-attachments" => ChangeAttachments(crate::AttachmentChange::Record(vec![quorate_types::Digest([0xd1; 32])])),
        "change-blob-rights" => ChangeBlobRights(quorate_types::service::BlobRightsChange::Own(quorate_types::Digest([0xd1; 32]), ["shop".to_owned()].into())),
        "remove-listed" => RemoveListed {
            tasks: vec![task()], state: Some(quorate_types::TaskState::Completed), next: Some(task()),
        },
        "signal" => Signal(signal()),
        "submit-graph" => SubmitGraph(graph()),
        "submit-timed-graph" => SubmitTimedGraph(graph()),
        "cancel-tasks" => CancelTasksV1(TaskSelector::Id(task()), 30_000),
        "defer" => Defer(quorate_types::worker::Deferral {
            task: quorate_types::TaskId(7), token: quorate_types::Token(9),
            delay_ms: 1500, reason: "rate-limited".into(),
        }),
        "pause-queue" => PauseQueue(scoped_name(), true),
        "add-schedule" => Schedule(ScheduleCommand::Add(Box::new(schedule_spec()))),
        "replace-schedule" => Schedule(ScheduleCommand::Replace(Box::new(schedule_spec()))),
        "pause-schedule" => Schedule(ScheduleCommand::SetPaused(scoped_name(), true)),
        "remove-schedule" => Schedule(ScheduleCommand::Remove(scoped_name())),
        "advance-schedules" => Schedule(ScheduleCommand::Advance(vec![ScheduleStep {
            schedule: scoped_name(),
            revision: INDEX,
            firing: Some((TIME, "2023-11-14T22:13:20Z".into())),
            missed: Some(quorate_types::Time(1)),
            closes_period: false,
            applies_overlap: false,
            compensates: false,
            next: Some(quorate_types::Time(2)),
        }])),
        "agent-kv" => AgentKv { agent: AGENT, incarnation: INCARNATION, request: kv_request() },
    )
}

fn unarchived() -> crate::Unarchived {
    crate::Unarchived { content: "records".into(), sources: vec![(task(), DIGEST)] }
}

fn quota_with_caps() -> Box<quorate_types::quota::QuotaChange> {
    let mut quota = quorate_types::quota::Quota::default();
    quota.stored = quota.stored.zip(quota.stored, |_, _| Some(7));
    // The frozen sample is from a release without these two.
    quota.stored.deployments = None;
    quota.stored.blob_bytes = None;
    Box::new(quorate_types::quota::QuotaChange { quota: Some(quota), ..*quota_change() })
}

#[test]
fn log_commands_match_frozen_samples() {
    let mut commands = wrap("system", system_commands(), Command::System);
    commands.extend(wrap("shard", shard_commands(), Command::Shard));
    commands.extend(variants!(Command;
        "system" => System(SystemCommand::RaiseFeatureLevel(11)),
        "shard" => Shard(ShardCommand::SweepV1),
        "keyed" => Keyed(idempotency(), Box::new(ShardCommand::Cancel(task()).into())),
        "as" => As("deploy".into(), Box::new(SystemCommand::RemoveMember(NODE).into())),
        "batch" => Batch(vec![
            ShardCommand::SweepV1.into(),
            Command::from(ShardCommand::Cancel(task())).keyed(Some(idempotency())),
        ]),
        "as-with-node" => As(
            crate::Actor { token: Some("deploy".into()), node: Some(NODE) },
            Box::new(SystemCommand::RemoveMember(NODE).into()),
        ),
        "change-caps" => ChangeCaps(quota_with_caps(), 4),
        "owned-key" => ClaimKey(quorate_types::idempotency::Idempotency {
            owner: Some(quorate_types::idempotency::KeyOwner::of("team")),
            ..idempotency()
        }),
        "set-clock" => SetClockV1(TIME),
        "correct-clock" => SetClock(TIME),
        "erase-history" => Erase(Erasure::History(INDEX)),
        "erase-responses" => Erase(Erasure::Responses(vec![(idempotency().session(), 1)])),
        "erase-pack" => Erase(Erasure::Pack(PackRewrite {
            number: 3,
            old: quorate_types::Digest([0xd1; 32]),
            new: quorate_types::Digest([0xd2; 32]),
            unused_blobs: vec![0, 2],
            filter: "filter".into(),
        })),
        "erase-session-pack" => Erase(Erasure::SessionPack(session_pack())),
        "claim-key" => ClaimKey(idempotency()),
        "record-key" => RecordKey(idempotency(), "answer".into()),
    ));
    let decode = |entry: &[u8]| {
        let (command, stamp) = Command::decode(entry).expect("a log entry");
        assert_eq!(stamp, TIME);
        command
    };
    check("log-commands", &commands, |command| command.encode(TIME), decode);
}

/// The outcome of a keyed command is stored under its key.
#[test]
fn outcomes_match_frozen_samples() {
    let outcomes = variants!(Outcome;
        "done" => Done,
        "node-up" => NodeUp(INCARNATION),
        "registered" => Registered(AGENT, INCARNATION),
        "activated" => Activated(EPOCH, INDEX),
        "offered" => Offered(EPOCH),
        "submitted" => Submitted(vec![Ok(Submitted { id: task(), existed: true })]),
        "assigned" => Assigned(vec![Ok(TOKEN)]),
        "requeued" => Requeued { requeued: 2, dead: 1 },
        "swept" => Swept { dead: 1, purged: 2, more: true },
        "kv" => Kv(vec![vec![Ok(quorate_types::kv::OperationResult::Revoked)]]),
        "recorded" => Recorded(Some("answer".into())),
        "tasks-changed" => TasksChanged(tasks_changed()),
        "promoted" => Promoted(promoted()),
        "journal-written" => JournalWritten(journal_written()),
        "graph-submitted" => GraphSubmitted(graph_submitted()),
        "finished" => Finished(vec![Ok(()), Err(RequestError::Conflict("why".into()))]),
        "token" => Token(token_info()),
        "invitation" => Invitation(invitation_info()),
        "joined" => Joined(NODE),
        "batch" => Batch(vec![Outcome::Done]),
        "rejected" => Rejected(RequestError::Conflict("why".into())),
        "time-skipped" => TimeSkipped(7),
    );
    let decode = |bytes: &[u8]| cbor::decode(bytes, bytes.len()).expect("an outcome");
    check("outcomes", &outcomes, cbor::encode, decode);
}

/// Snapshots hold this mark for about one delayed task in 1,000, and no fixture has such a task.
#[test]
fn delay_marks_match_frozen_samples() {
    let states = [("delay", true), ("start-time", false)].map(|(name, has_delay)| {
        let mut state = RecoveryState::default();
        state.has_delay = Some(has_delay);
        (name.to_owned(), state)
    });
    let decode = |bytes: &[u8]| cbor::decode(bytes, bytes.len()).expect("a recovery state");
    check("delay-marks", &states, cbor::encode, decode);
}

fn session_pack() -> SessionPack {
    let spans = [
        Span::State(session_id(), "a".to_owned(), "z".to_owned()),
        Span::Events(session_id(), 1, 999_999),
        Span::Value(TaskId(5), "step".to_owned()),
    ];
    let parts = spans.map(|span| (SessionPart { span, checksum: 7 }, 100));
    SessionPack { digest: DIGEST, parts: parts.into() }
}
