//! `quorate sim policy --trace`: compares balancers by their cache hits on a trace of LLM requests.

use std::cmp::Reverse;
use std::path::Path;

use quorate_balancer_sim::ComparedPolicy;
use quorate_balancer_sim::stats::latency;
use quorate_balancer_sim::trace::{TraceModel, TraceResult};
use serde::Serialize;

use super::policy::{balancer, run_all};
use super::trace_file;
use crate::args::sim::{NamedPolicy, SimPolicyArgs};
use crate::output::{Output, Table};

const COMPARED_BY_DEFAULT: [&str; 4] = ["prefix-cache", "peak-ewma", "least-used", "round-robin"];

#[derive(Serialize)]
struct TraceComparison {
    #[serde(flatten)]
    model: TraceModel,
    seeds: u64,
    /// The results, with the most hits first.
    policies: Vec<TraceResult>,
}

pub(super) fn run(file: &Path, args: &SimPolicyArgs, output: Output) -> anyhow::Result<()> {
    let setup = args.trace.setup();
    let model = TraceModel::new(trace_file::read(file, setup.block_tokens)?, setup);
    let compared = chosen(args).iter().map(load).collect::<anyhow::Result<Vec<_>>>()?;

    let mut policies = run_all(&compared, "the trace", |policy| model.run(policy, args.seeds))?;
    policies.sort_by_cached_key(|result| (Reverse(result.hits_ppm.median), result.policy.clone()));
    output.item(&TraceComparison { model, seeds: args.seeds, policies }, table)
}

/// The policies that the arguments name, each once.
fn chosen(args: &SimPolicyArgs) -> Vec<NamedPolicy> {
    let mut all = args.trace.against.clone();
    if all.is_empty() {
        let plain = |name: &str| NamedPolicy { policy: name.to_owned(), config: String::new() };
        all.extend(COMPARED_BY_DEFAULT.map(plain));
    }
    if let Some(component) = &args.component {
        let config = args.config.as_deref().unwrap_or_default().to_owned();
        all.push(NamedPolicy { policy: component.display().to_string(), config });
    }

    all.sort_by_cached_key(label);
    all.dedup();
    all
}

fn label(NamedPolicy { policy, config }: &NamedPolicy) -> String {
    if config.is_empty() { policy.clone() } else { format!("{policy}={config}") }
}

fn load(named: &NamedPolicy) -> anyhow::Result<ComparedPolicy> {
    Ok(balancer(&named.policy, &named.config)?.named(label(named)))
}

fn table(TraceComparison { model, seeds, policies }: &TraceComparison) -> Table {
    let percent = |ppm: u64| format!("{:.1} %", ppm as f64 / 1e4);
    let ratio = |ppm: u64| format!("{:.2}", ppm as f64 / 1e6);

    let mut table = Table::new(&[
        "POLICY",
        "CACHED",
        "VS POOLED",
        "BUSIEST/MEAN",
        "FIRST TOKEN P50",
        "FIRST TOKEN P99",
        "P50",
        "P99",
    ]);
    for result in policies {
        table.row([
            result.policy.clone(),
            percent(result.hits_ppm.median),
            result.of_pooled_ppm.map_or("-".to_owned(), |ppm| ratio(ppm.median)),
            ratio(result.busiest_ppm.median),
            latency(result.first_token_p50_us.median),
            latency(result.first_token_p99_us.median),
            latency(result.p50_us.median),
            latency(result.p99_us.median),
        ]);
    }

    let setup = &model.setup;
    table.note(format!(
        "one pooled cache finds {} of {} blocks",
        percent(model.pooled_hits_ppm),
        model.blocks
    ));
    table.note(format!(
        "requests: {}, backends: {}, blocks per cache: {}, entry nodes: {}, seeds: {seeds} (medians)",
        model.requests, setup.backends, setup.cache_blocks, setup.entry_nodes
    ));
    for TraceResult { policy, unrouted, .. } in policies.iter().filter(|it| it.unrouted.median > 0)
    {
        let count = unrouted.median;
        table.note(format!("warning: {policy} declined {count} requests until their deadline"));
    }
    table
}
