//! Several results of an external worker in one request and one log entry.

use quorate_types::Token;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::worker::{AttemptEnd, WorkerRequest};

use super::*;

fn finish(namespace: Option<&str>, attempts: &[AttemptEnd]) -> Request {
    let (namespace, attempts) = (namespace.map(str::to_owned), attempts.to_vec());
    Request::Worker(WorkerRequest::Finish { namespace, attempts })
}

#[test]
fn results_share_one_entry_and_each_has_its_own_answer() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register("echo");
    let tasks = [(); 4].map(|()| env.submit("echo"));
    let poll = env.request(Request::Take { agent, incarnation, max: 4, wait_ms: 0, holding: None });
    let leases = env.leases(poll);
    let end = |at: usize, result: AttemptResult| {
        let lease = &leases[at].lease;
        AttemptEnd { task: lease.task, token: lease.token, result, signature: None, effects: None }
    };
    let failure = |retry| Err(AttemptFailure { error: "broken".to_owned(), retry });
    let attempts = [
        end(0, Ok(Payload::Inline("done".into()))),
        AttemptEnd { token: Token(99), ..end(1, Ok(Payload::default())) },
        end(2, failure(true)),
        end(3, failure(false)),
    ];

    let Reply::Reported(foreign) = env.reply(finish(Some("other"), &attempts)) else { panic!() };
    assert!(foreign.iter().all(|one| matches!(one, Err(RequestError::NotFound(_)))), "{foreign:?}");
    for repetition in 0..2 {
        let before = env.index(GroupId::SYSTEM);
        let Reply::Reported(each) = env.reply(finish(Some("default"), &attempts)) else { panic!() };
        assert!(
            matches!(each[..], [Ok(()), Err(RequestError::Conflict(_)), Ok(()), Ok(())]),
            "{repetition}: {each:?}"
        );
        assert_eq!(env.index(GroupId::SYSTEM), before + 1);
        let states = tasks.map(|task| env.state(task));
        let expected =
            [TaskState::Completed, TaskState::Leased, TaskState::Retrying, TaskState::DeadLetter];
        assert_eq!(states, expected);
    }
    assert_eq!(env.explain(tasks[2]).recoveries.len(), 1, "the failure policy was asked once");
}
