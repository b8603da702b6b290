//! What `quorate sim` takes.

use clap::{Args, Subcommand};

/// What can be done in simulation.
#[derive(Debug, Subcommand)]
pub(crate) enum SimVerb {
    /// Run seeds; a failing one prints the command that replays it.
    #[command(after_help = "Example:\n  quorate sim run --seeds 1..1000 --minutes 5")]
    Run(SimRunArgs),
    /// Run one seed again, with its whole trace.
    #[command(after_help = "Example:\n  quorate sim replay 4711 --rate 100")]
    Replay(SimReplayArgs),
    /// Plant every known bug and look for the first seed that shows it; takes minutes.
    #[command(
        after_help = "Example:\n  quorate sim planted --seeds 1000\n  quorate sim planted early-vote"
    )]
    Planted(SimPlantedArgs),
    /// Try a balancing policy on a simulated pool under load, beside all built-in ones.
    #[command(after_help = "\
Examples:
  quorate sim policy ./mine.wasm
  quorate sim policy ./mine.wasm --scenario all --endpoints 100 --chart mine.svg
  quorate sim policy --scenario failing-node --load 0.9 -o json")]
    Policy(SimPolicyArgs),
}

/// A policy and what befalls its pool.
#[derive(Debug, Args)]
pub(crate) struct SimPolicyArgs {
    /// A component file; the built-in policies alone where absent.
    #[arg(value_name = "COMPONENT.wasm")]
    pub(crate) component: Option<std::path::PathBuf>,
    /// What happens: homogeneous, heterogeneous, slow-node, failing-node, bursty, heavy-tail,
    /// stale-readings, or all, one after the other.
    #[arg(short, long, default_value = "slow-node")]
    pub(crate) scenario: String,
    /// Endpoints in the pool, 10 to 1,000.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(10..=1_000))]
    pub(crate) endpoints: u32,
    /// Offered load as a share of what all endpoints can do, 0.01 to 2.
    #[arg(long, default_value = "0.7", value_parser = load, value_name = "SHARE")]
    pub(crate) load: Load,
    /// Runs of each policy, with a seed each; the median is shown.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(crate) seeds: u64,
    /// Draw the latencies too, as SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) chart: Option<std::path::PathBuf>,
}

/// Which bugs to plant.
#[derive(Debug, Args)]
pub(crate) struct SimPlantedArgs {
    /// Only these, by their names; all where there are none.
    pub(crate) names: Vec<String>,
    /// Give a bug up after so many seeds.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// Write where all of them were found, for the tests, to this file of the repository.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = quorate_sim::RECORD)]
    pub(crate) record: Option<std::path::PathBuf>,
}

/// One seed.
#[derive(Debug, Args)]
pub(crate) struct SimReplayArgs {
    /// The seed.
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) plan: SimPlanArgs,
}

/// What every seed is run under; a replay takes the same.
#[derive(Debug, Args)]
pub(crate) struct SimPlanArgs {
    /// Requests a second; each seed draws its own where absent.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(crate) rate: Option<u64>,
    /// Simulated seconds of faults; the time to settle comes on top.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: Option<u64>,
    /// Voters, at first and at most; where absent each seed draws 3, 5 or 7, and some add more.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=quorate_sim::NODES_MAX))]
    pub(crate) nodes: Option<u64>,
    /// Shards; each seed draws 1 to 3 where absent.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=8))]
    pub(crate) shards: Option<u16>,
    /// Timing of the groups, `default`, `lan` or `wan`; each seed draws its own where absent.
    #[arg(long, value_parser = profile)]
    pub(crate) profile: Option<quorate_sim::Profile>,
    /// Only read and write keys, mostly with slow timers: a seed costs a quarter or less, and more of
    /// them go at the log itself.
    #[arg(long)]
    pub(crate) store_only: bool,
    /// Of the faults that a seed draws let only these happen, by their numbers; `none` for none.
    #[arg(long, value_parser = fault_numbers, value_name = "N,N,…")]
    pub(crate) only: Option<FaultNumbers>,
    /// Plant a bug in the simulated nodes, to see it found, by a name that `sim planted` shows.
    /// Repeatable.
    #[arg(long = "fault", value_name = "NAME")]
    pub(crate) faults: Vec<String>,
}

/// Which seeds.
#[derive(Debug, Args)]
pub(crate) struct SimRunArgs {
    /// From the first up to, but without, the second.
    #[arg(long, value_parser = seeds, value_name = "A..B")]
    pub(crate) seeds: Seeds,
    /// Stop after this long, with what has run.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) minutes: Option<u64>,
    #[command(flatten)]
    pub(crate) plan: SimPlanArgs,
}

/// A range of seeds, not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seeds(pub(crate) std::ops::Range<u64>);

fn profile(text: &str) -> Result<quorate_sim::Profile, String> {
    let named = quorate_sim::PROFILES.into_iter().find(|(name, _)| *name == text);
    let known = || quorate_sim::PROFILES.map(|(name, _)| name).join(", ");
    named.map(|(_, profile)| profile).ok_or_else(|| format!("there are {}", known()))
}

fn seeds(text: &str) -> Result<Seeds, String> {
    text.split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?))
        .filter(|range: &std::ops::Range<u64>| !range.is_empty())
        .map(Seeds)
        .ok_or_else(|| "write seeds as A..B with A below B, e.g. 1..1000".to_owned())
}

/// Numbers of faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FaultNumbers(pub(crate) std::collections::BTreeSet<usize>);

fn fault_numbers(text: &str) -> Result<FaultNumbers, String> {
    if text == "none" {
        return Ok(FaultNumbers(std::collections::BTreeSet::new()));
    }
    let numbers: Result<_, _> = text.split(',').map(str::parse).collect();
    numbers.map(FaultNumbers).map_err(|_malformed| "write numbers as 3,7,12, or none".to_owned())
}

/// A share of the capacity, parts in a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load(pub(crate) u32);

fn load(text: &str) -> Result<Load, String> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit());
    // Six digits behind the point are parts in a million.
    Some(format!("{whole}{part:0<6}"))
        .filter(|digits| part.len() <= 6 && is_number(digits))
        .and_then(|digits| digits.parse().ok())
        .filter(|ppm| (10_000..=2_000_000).contains(ppm))
        .map(Load)
        .ok_or_else(|| "write a load from 0.01 to 2, e.g. 0.7".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_a_share_of_the_capacity() {
        let loads = ["0.7", "1", ".85", "2.0", "0.012345"].map(load);
        let ppm = [700_000, 1_000_000, 850_000, 2_000_000, 12_345];
        assert_eq!(loads, ppm.map(|ppm| Ok(Load(ppm))));
        for wrong in ["", ".", "70%", "-0.5", "+1", "0.001", "2.1", "0.0123456", "1e0"] {
            assert!(load(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn seeds_are_a_range_that_is_not_empty() {
        assert_eq!(seeds("3..9"), Ok(Seeds(3..9)));
        assert!(seeds("9..3").is_err(), "empty");
    }
}
