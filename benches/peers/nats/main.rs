//! Calls and tasks on three Quorate nodes beside three NATS servers. Both clusters stay up and take
//! turns, so that a change in the machine's speed affects both. It takes about four minutes.
//!
//! `benches/peers/nats/run`, or `cargo bench -p quorate-cli --bench nats` if `nats-server` is on the
//! path or in `NATS_SERVER`.
//!
//! Options: `--only` some of [`WORKLOADS`], `--rounds 5`, `--seconds 2` of each round,
//! `--clients 64`, `--depth 16` of each pipeline, `--slots 64` of each echo agent, and `--keys` to
//! give Quorate's tasks idempotency keys. `--before BINARY` adds a cluster of another Quorate binary.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../../cluster/mod.rs"]
mod cluster;
mod library;
#[path = "../../raw/nats.rs"]
mod nats;
mod peer;
#[path = "../../raw/quorate.rs"]
mod quorate;
#[path = "../../raw/socket.rs"]
mod socket;

use std::time::Duration;

use cluster::args::{list, number, runs_once, size, value};
use cluster::percentile::median;
use cluster::table::{Table, digits, note};
use cluster::usage::Usage;
use nats::{Nats, Storage};
use peer::Peer;
use quorate::{BODY_BYTES, ECHO_SLOTS, Quorate};
use quorate_cli::load::{Plan, Report, Run};
use serde_json::Value;

const WORKLOADS: [&str; 9] = [
    "calls",
    "remote",
    "external",
    "pipelined",
    "tasks",
    "exchange",
    "synced",
    "library",
    "batches",
];
const WARM_UP: Duration = Duration::from_secs(1);
/// Time for a cluster to finish its background work before the next one is measured.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Calls,
    Pipelined,
    Tasks,
    Exchanges,
    Library,
}

enum System {
    Nats(Box<Peer>),
    Quorate(Box<Quorate>),
}

/// One system's turn.
struct Round {
    report: Report,
    server_cpu: Duration,
    client_cpu: Duration,
}

impl System {
    async fn round(&self, kind: Kind, plan: Plan) -> anyhow::Result<Round> {
        let servers = match self {
            Self::Nats(peer) => peer.nats.pids(),
            Self::Quorate(quorate) => quorate.pids(),
        };
        let cpu = |pids: &[u32]| pids.iter().map(|pid| Usage::of(*pid).cpu).sum::<Duration>();
        let (clients, own) = (size("--clients", 4, 64), [std::process::id()]);
        let before = (cpu(&servers), cpu(&own));
        let report = match (self, kind) {
            (Self::Nats(peer), Kind::Tasks | Kind::Exchanges | Kind::Library) => {
                peer.run_tasks(clients, plan).await?
            }
            (Self::Nats(peer), _calls) => peer.run_calls(clients, plan).await?,
            (Self::Quorate(quorate), Kind::Calls) => {
                let callers = quorate.callers(clients).await?;
                Run::start(plan).requests(callers).await?
            }
            (Self::Quorate(quorate), Kind::Pipelined) => {
                let callers = quorate.pipelines(clients).await?;
                Run::start(plan).requests(callers).await?
            }
            (Self::Quorate(quorate), Kind::Tasks) => quorate.run_tasks(clients, plan).await?,
            (Self::Quorate(quorate), Kind::Exchanges) => {
                quorate.run_exchanges(clients, plan).await?
            }
            (Self::Quorate(quorate), Kind::Library) => library::run(quorate, clients, plan).await?,
        };
        tokio::time::sleep(PAUSE).await;
        if let Some(error) = &report.error {
            eprintln!("{} operations failed; the first error was: {error:#}", report.failed);
        }
        Ok(Round { report, server_cpu: cpu(&servers) - before.0, client_cpu: cpu(&own) - before.1 })
    }
}

fn main() -> anyhow::Result<()> {
    if runs_once() && Nats::start(Storage::None).is_none() {
        note("Install nats-server, or set NATS_SERVER, to run this benchmark.");
        return Ok(());
    }
    let mut headers = vec!["workload", "system", "per second", "p50 ms", "p99 ms"];
    headers.extend(["server CPU µs", "client CPU µs", "failed", "× NATS", "range"]);
    headers.extend(value("--before").map(|_binary| "× before"));
    let table = Table::start("nats", &headers);
    // One thread is enough for the load, and wastes no time on waking others.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for workload in list("--only").unwrap_or_else(|| WORKLOADS.map(str::to_owned).to_vec()) {
        runtime.block_on(compare(&workload, &table))?;
    }
    Ok(())
}

async fn compare(workload: &str, table: &Table) -> anyhow::Result<()> {
    let (kind, batch, storage) = match workload {
        "calls" | "remote" | "external" => (Kind::Calls, 1, Storage::None),
        "pipelined" => (Kind::Pipelined, size("--depth", 16, 16), Storage::None),
        "tasks" => (Kind::Tasks, 1, Storage::Files),
        "exchange" => (Kind::Exchanges, 1, Storage::Files),
        "synced" => (Kind::Exchanges, 1, Storage::SyncedFiles),
        "library" => (Kind::Library, 1, Storage::Files),
        "batches" => (Kind::Tasks, 64, Storage::Files),
        other => anyhow::bail!("--only {other}: one of {WORKLOADS:?}"),
    };
    if storage == Storage::SyncedFiles && Nats::start(storage).is_none() {
        eprintln!("`{workload}` is left out; set NATS_SERVER to version 2.10 or later");
        return Ok(());
    }

    let peer = Peer::start(storage).await?;
    let mut systems = vec![("NATS", System::Nats(Box::new(peer)), Vec::new())];
    let mut responders = Vec::new();
    let before = value("--before").map(|binary| ("before", binary));
    for (name, program) in before.into_iter().chain([("Quorate", cluster::program())]) {
        let slots = number("--slots", ECHO_SLOTS.into()).try_into()?;
        let hosted = (workload != "external").then_some("dev-echo");
        let quorate = Quorate::start(&program, hosted.as_slice(), slots).await;
        if hosted.is_none() {
            responders.push(quorate.responders(slots).await?);
        }
        if workload == "remote" {
            // This policy ignores locality, so two of three calls cross to another node.
            let at_once = quorate_types::rollout::Plan { soak_ms: 0, ..Default::default() };
            let policy = quorate_client::PolicySource::Builtin("round-robin".to_owned());
            quorate.client(0).apply_policy("balancer", policy, at_once).await?;
        }
        systems.push((name, System::Quorate(Box::new(quorate)), Vec::new()));
    }

    let plan =
        Plan { duration: WARM_UP, operations_max: usize::MAX, batch, body_bytes: BODY_BYTES };
    for (_name, system, _rounds) in &systems {
        system.round(kind, plan).await?;
    }
    let duration = Duration::from_secs(size("--seconds", 1, 2) as u64);
    for round in 0..size("--rounds", 1, 5) {
        for turn in 0..systems.len() {
            let index = (round + turn) % systems.len();
            let (_name, system, rounds) = &mut systems[index];
            rounds.push(system.round(kind, Plan { duration, ..plan }).await?);
        }
    }

    let before = systems.iter().find(|(name, ..)| *name == "before");
    for (name, system, rounds) in &systems {
        let mut cells = vec![Value::from(workload), Value::from(*name)];
        cells.extend(figures(rounds));
        if let System::Quorate(quorate) = system {
            let ratios = ratios(rounds, &systems[0].2);
            let range = format!("{}–{}", digits(ratios[0]), digits(ratios[ratios.len() - 1]));
            cells.extend([Value::from(median(ratios)), Value::from(range)]);
            assert_eq!(quorate.unfinished(), 0, "acknowledged tasks were not completed");
        } else {
            cells.extend([Value::Null, Value::Null]);
        }
        cells.extend(before.map(|(.., earlier)| Value::from(median(ratios(rounds, earlier)))));
        table.row(cells);
    }
    Ok(())
}

/// The medians of the rounds, and their total failures.
fn figures(rounds: &[Round]) -> [Value; 6] {
    let of = |figure: &dyn Fn(&Round) -> f64| Value::from(median(rounds.iter().map(figure)));
    let per_operation =
        |cpu: Duration, round: &Round| cpu.as_secs_f64() * 1e6 / round.report.succeeded as f64;
    [
        of(&|round| round.report.rate()),
        of(&|round| round.report.ms(50).unwrap_or(f64::NAN)),
        of(&|round| round.report.ms(99).unwrap_or(f64::NAN)),
        of(&|round| per_operation(round.server_cpu, round)),
        of(&|round| per_operation(round.client_cpu, round)),
        rounds.iter().map(|round| round.report.failed).sum::<usize>().into(),
    ]
}

/// Each round's rate divided by the other system's in the same round, in ascending order.
fn ratios(ours: &[Round], theirs: &[Round]) -> Vec<f64> {
    let pairs = ours.iter().zip(theirs);
    let mut ratios: Vec<_> = pairs.map(|(a, b)| a.report.rate() / b.report.rate()).collect();
    ratios.sort_unstable_by(f64::total_cmp);
    ratios
}
