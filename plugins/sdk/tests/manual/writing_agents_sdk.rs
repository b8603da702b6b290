//! The examples of `docs/guides/writing-agents.md` that use the SDK.

use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work, council, log, reply};

mod whole_agent {
    use quorate_sdk::Fault;
    use quorate_sdk::agent::{Agent, Payload, Work, load, reply};

    struct Crier;
    quorate_sdk::export_agent!(Crier);

    impl Agent for Crier {
        const NAME: &'static str = "crier";
        const CAPABILITIES: &'static [&'static str] = &["shout"];

        fn start() -> Self {
            Self
        }

        fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
            let input = load(work.input, 1 << 20)?;
            reply(input.to_ascii_uppercase())
        }
    }
}

fn reviewing() -> Result<Payload, Fault> {
    use quorate_sdk::agent::{locks, tasks};

    let Some(_lock) = locks::acquire("reviews/main", 5_000)? else {
        return Err(Fault::Unavailable(1_000));
    };
    let id = tasks::submit(&tasks::Spec::new("review", "main.rs"))?;
    match tasks::wait(&id, 60_000)?.output {
        Some(output) => Ok(output.into()),
        None => Err(Fault::Internal(format!("task {id} has no result"))),
    }
}

fn proposing(task: String) -> Result<(), Fault> {
    council::propose("release", b"approved", Some(&task), 30_000)?;
    Ok(())
}

fn reporting_metrics() -> Result<(), Fault> {
    quorate_sdk::metrics::report(&[("queue", 3.0), ("cache.hit-rate", 0.92)])?;
    Ok(())
}

#[derive(Default)]
struct Indexer {
    words: Vec<String>,
}

impl Indexer {
    fn index(&mut self, work: Work) -> Result<Payload, Fault> {
        reply(Vec::new())
    }
}

use quorate_sdk::leadership::{self, Change};

impl Agent for Indexer {
    const NAME: &'static str = "indexer";
    const CAPABILITIES: &'static [&'static str] = &["index", leadership::STARTED, leadership::STOPPED];

    fn start() -> Self {
        Self::default()
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        if let Some(Change { is_leader, swarm, token }) = Change::of(&work) {
            log::write(log::Level::Info, &format!("leads {swarm} with token {token}: {is_leader}"));
            return reply(Vec::new());
        }
        self.index(work)
    }
}
