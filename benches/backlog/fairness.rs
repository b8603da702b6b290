//! The cost of fairness keys: clusters with the same backlog take turns, with and without keys.

use crate::cluster::args::{size, value};
use crate::cluster::percentile::median;
use crate::cluster::program;
use crate::growth::fill;
use crate::quorate::Quorate;
use crate::{CLIENTS, Results, timed};

const KEYS: u64 = 10_000;
/// The clients and the batch size of each workload.
const WORKLOADS: [(&str, usize, usize); 2] =
    [("one at a time", CLIENTS, 1), ("batches of 64", 8, 64)];

pub(crate) async fn run(results: &Results) -> anyhow::Result<()> {
    // Every key has waiting tasks throughout.
    let backlog = size("--tasks", 1_000, 30_000);
    let mut clusters = vec![("no keys", Quorate::start(&program(), &[], 0).await)];
    let mut keyed = Quorate::start(&program(), &[], 0).await;
    keyed.fairness_keys = KEYS;
    clusters.push(("10,000 keys", keyed));
    if let Some(older) = value("--before") {
        clusters.push(("the older binary", Quorate::start(&older, &[], 0).await));
    }
    for (workload, clients, batch) in WORKLOADS {
        let mut rounds = Vec::new();
        // The first round warms up.
        for round in 0..=size("--rounds", 1, 5) {
            let mut rates = vec![0.0; clusters.len()];
            for index in (0..clusters.len()).map(|turn| (turn + round) % clusters.len()) {
                let (quorate, plan) = (&clusters[index].1, timed(size("--seconds", 1, 2), batch));
                fill(quorate, backlog).await?;
                rates[index] = quorate.run_tasks(clients, plan).await?.rate();
            }
            rounds.extend((round > 0).then_some(rates));
        }
        results
            .row(&format!("{workload}, no keys: tasks/s"), median(rounds.iter().map(|it| it[0])));
        for (index, (name, _quorate)) in clusters.iter().enumerate().skip(1) {
            let ratio = median(rounds.iter().map(|rates| rates[index] / rates[0]));
            results.row(&format!("{workload}, {name}: × no keys"), ratio);
        }
    }
    Ok(())
}
