//! Invariants of every history, checked from commands and events without using ledger code.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{
    AgentId, EventKind, Incarnation, Index, PolicyEpoch, TaskId, TaskState, Time, Token,
};

use crate::{AdoptedStatus, AssignError, Assignment, Ledger, Outcome, SLOT_BALANCER, ShardCommand};

#[derive(Default)]
pub(super) struct Oracle {
    /// Task states, according to the events.
    states: BTreeMap<TaskId, TaskState>,
    /// Lease holders, according to the events.
    holders: BTreeMap<TaskId, (AgentId, Token)>,
    completed: BTreeSet<TaskId>,
    newest_token: Token,
    newest_time: Time,
    /// Each agent's newest adopted incarnation and whether it ended, according to the commands.
    incarnations: BTreeMap<AgentId, (Incarnation, bool)>,
    /// The highest system index from which agents were adopted.
    adopted_from: Index,
    /// The newest adopted epoch, according to the commands.
    epoch: PolicyEpoch,
}

impl Oracle {
    /// Checks a state transition. An illegal one means a lost, repeated or revived task.
    fn step(&mut self, event: &EventKind) {
        let EventKind::Task { task, state, agent, token, .. } = event else { return };
        use TaskState::{Cancelled, Completed, DeadLetter, Leased, Queued, Retrying};
        let before = self.states.insert(*task, *state);
        let legal = match before {
            None => *state == Queued,
            Some(Queued | Retrying) => matches!(*state, Leased | DeadLetter | Cancelled),
            Some(Leased) => *state != Leased,
            Some(Completed | DeadLetter | Cancelled) => false,
        };
        assert!(legal, "{task} went from {before:?} to {state}");
        if *state == Completed {
            assert!(self.completed.insert(*task), "{task} completed twice");
        }
        let reported = agent.zip(*token);
        if *state == Leased {
            self.holders.extend(reported.map(|held| (*task, held)));
        } else {
            assert_eq!(self.holders.remove(task), reported, "the previous holder of {task}");
        }
    }

    pub(super) fn observe(
        &mut self,
        command: Option<&ShardCommand>,
        outcome: &Outcome,
        events: &[EventKind],
    ) {
        match (command, outcome) {
            (Some(ShardCommand::Assign(chosen)), Outcome::Assigned(responses)) => {
                for (chosen, response) in chosen.iter().zip(responses) {
                    self.assigned(chosen, response);
                }
            }
            (Some(ShardCommand::AdoptAgents { from, agents }), _) if *from >= self.adopted_from => {
                self.adopted_from = *from;
                for adoption in agents {
                    let ended = adoption.status != AdoptedStatus::Live;
                    let incarnation = (adoption.incarnation, ended);
                    let newest = self.incarnations.entry(adoption.agent).or_default();
                    *newest = (*newest).max(incarnation);
                }
            }
            (Some(ShardCommand::AdoptPolicy(adoption)), _) => {
                self.epoch = self.epoch.max(adoption.epoch);
            }
            _other => {}
        }
        for event in events {
            check_token(command, event);
            self.step(event);
        }
    }

    fn assigned(&mut self, chosen: &Assignment, response: &Result<Token, AssignError>) {
        let Ok(token) = response else { return };
        assert!(*token > self.newest_token, "tokens grow");
        self.newest_token = *token;
        let incarnation = (chosen.incarnation, false);
        assert_eq!(
            self.incarnations.get(&chosen.agent),
            Some(&incarnation),
            "assigned to an incarnation that was not adopted"
        );
        assert_eq!(chosen.policy_epoch, self.epoch, "assigned under an epoch that was not adopted");
    }

    pub(super) fn check(&mut self, ledger: &Ledger) {
        assert!(ledger.time() >= self.newest_time, "ledger time ran back");
        self.newest_time = ledger.time();
        for (id, state) in &self.states {
            match ledger.task(*id) {
                Some(task) => assert_eq!(task.state, *state, "the events of {id}"),
                None => assert!(state.is_final() && ledger.was_purged(*id), "{id} was lost"),
            }
        }
        assert_eq!(ledger.adopted_epoch(SLOT_BALANCER), self.epoch);
        let leases = ledger.leases().map(|lease| {
            let recorded = ledger.assignable(lease.agent);
            assert_eq!(
                recorded,
                Some(lease.incarnation),
                "a fenced incarnation holds {}",
                lease.task
            );
            (lease.task, (lease.agent, lease.token))
        });
        assert_eq!(leases.collect::<BTreeMap<_, _>>(), self.holders);
        if Ledger::adoptions(ledger, ledger).is_empty() {
            for agent in ledger.system.agents().records().values() {
                let incarnation = agent.retired.is_none().then_some(agent.incarnation);
                assert_eq!(ledger.assignable(agent.id), incarnation, "nothing is left to adopt");
            }
        }
        check_indexes(ledger);
    }
}

/// Checks that an attempt ends under the command's token. `step` compares that with the lease's.
fn check_token(command: Option<&ShardCommand>, event: &EventKind) {
    let EventKind::Task { task: ended, token: Some(of), .. } = event else { return };
    match command {
        Some(
            ShardCommand::Complete { task, token, .. } | ShardCommand::Fail { task, token, .. },
        ) => assert_eq!((ended, of), (task, token), "ended under another token"),
        Some(ShardCommand::Finish { attempts, .. }) => {
            let is_listed =
                attempts.iter().any(|(end, _plan)| (end.task, end.token) == (*ended, *of));
            assert!(is_listed, "{ended} ended under another token");
        }
        Some(ShardCommand::Lose(attempts)) => {
            let is_listed = attempts.iter().any(|lost| (lost.task, lost.token) == (*ended, *of));
            assert!(is_listed, "{ended} was lost under another token");
        }
        Some(ShardCommand::Expire { leases, .. }) => {
            assert!(leases.contains(&(*ended, *of)), "{ended} expired under another token");
        }
        _other => {}
    }
}

/// Checks that every task is in the index for its state and in no other.
fn check_indexes(ledger: &Ledger) {
    assert_eq!(
        ledger.system.agents().name_count(),
        ledger.system.agents().records().len(),
        "one name per agent"
    );
    let shard = &ledger.shard;
    let queues = shard.queues().by_requirements().values();
    let ready: Vec<_> = queues.flat_map(|queue| queue.ready(Time(u64::MAX))).collect();
    let leased: Vec<_> = shard.leases().by_agent().values().flatten().copied().collect();
    let ended: Vec<_> = shard
        .tasks()
        .finished()
        .iter()
        .flat_map(|(_name, share)| &share.records)
        .map(|(_at, id)| *id)
        .collect();
    let all = [&ready, &leased, &ended].map(|index| index.iter().copied());
    let all: Vec<_> = all.into_iter().flatten().collect();
    let once: BTreeSet<_> = all.iter().copied().collect();
    assert_eq!(all.len(), once.len(), "a task is in two indexes");
    assert!(once.iter().eq(ledger.shard.tasks().records().keys()), "a task is in no index");
    let counted: u64 = ledger.namespaces().flat_map(|name| ledger.counts(name).into_values()).sum();
    assert_eq!(usize::try_from(counted), Ok(all.len()), "the counts by state");
    for (index, wanted) in [
        (&ready, [TaskState::Queued, TaskState::Retrying].as_slice()),
        (&leased, &[TaskState::Leased]),
        (&ended, &[TaskState::Completed, TaskState::DeadLetter, TaskState::Cancelled]),
    ] {
        for id in index {
            let state = ledger.task(*id).map(|task| task.state);
            assert!(state.is_some_and(|state| wanted.contains(&state)), "{id} is {state:?}");
        }
    }
}
