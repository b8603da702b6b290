use std::collections::BTreeSet;

use super::*;
use crate::routing::TestPool;
use crate::{Outcome, SplitMix64};

type Pool = TestPool<PrefixCache>;

fn servers() -> Vec<Endpoint> {
    (0..8).map(|number| Endpoint::new(&format!("gpu-{number}"))).collect()
}

/// Hashes a prompt whose parts are each a text's number and its length in blocks.
fn prompt(parts: &[(u64, usize)]) -> Vec<u64> {
    let blocks = parts.iter().flat_map(|(text, blocks)| core::iter::repeat_n(*text, *blocks));
    let chained = blocks.scan(0, |hash, block| {
        *hash = SplitMix64::new(*hash ^ block).draw();
        Some(*hash)
    });
    chained.collect()
}

/// Picks a server for a request that stays in flight.
fn start(pool: &mut Pool, work: Work) -> String {
    pool.pick(work).map_or_else(|| panic!("no server was picked"), str::to_owned)
}

/// Picks a server for a request that ends at once.
fn route(pool: &mut Pool, parts: &[(u64, usize)]) -> String {
    let server = start(pool, Work::default().with_prefix(prompt(parts)));
    pool.finish(&server, Outcome::Ok, 1);
    server
}

/// Sends different questions after one shared text, and returns the servers that got them.
fn ask(
    pool: &mut Pool,
    shared: (u64, usize),
    questions: core::ops::Range<u64>,
) -> BTreeSet<String> {
    questions.map(|question| route(pool, &[shared, (question, 2)])).collect()
}

fn popular_blocks(pool: &Pool, parts: &[(u64, usize)]) -> usize {
    pool.policy().popularity.popular_blocks(&prompt(parts))
}

#[test]
fn instances_with_different_slots_seeds_and_traffic_agree() -> Result<(), Fault> {
    let system_prompts = [(1, 3), (2, 40), (3, 160)];
    let mut nodes = Vec::new();
    for seed in 1..=3 {
        let mut node = Pool::open("", seed)?;
        let mut servers = servers();
        servers.rotate_left(3 * nodes.len());
        node.extend(servers);

        for (question, system) in (1_000 * seed..).zip(system_prompts.iter().cycle()).take(60) {
            route(&mut node, &[*system, (question, 2)]);
        }
        nodes.push(node);
    }

    for system in system_prompts {
        let mut used = BTreeSet::new();
        for conversation in 100..160 {
            // Each turn is longer, and enters at another node.
            let turns = nodes.iter_mut().zip(1..);
            let servers: BTreeSet<String> =
                turns.map(|(node, turn)| route(node, &[system, (conversation, turn)])).collect();

            assert_eq!(servers.len(), 1);
            used.extend(servers);
        }
        assert_eq!(used.len(), 8);
    }
    Ok(())
}

#[test]
fn long_conversations_do_not_become_popular() {
    let mut pool = Pool::new(servers());
    let mut homes = BTreeSet::new();

    for turn in 0..400 {
        for conversation in 1..=3 {
            // Several turns end within one block, each with its own closing JSON.
            let history = (conversation, 1 + turn / 4);
            let closing = (1_000 + turn as u64, 3);
            homes.insert((conversation, route(&mut pool, &[history, closing])));
        }
    }
    assert_eq!(homes.len(), 3);
}

#[test]
fn two_conversations_make_their_system_prompt_popular() {
    let mut pool = Pool::new(servers());
    for turn in 1..=50 {
        route(&mut pool, &[(1, 20), (2, turn)]);
        route(&mut pool, &[(1, 20), (3, turn)]);
    }
    assert_eq!(popular_blocks(&pool, &[(1, 20), (2, 50)]), 20);
}

#[test]
fn hot_document_spreads_but_a_warm_one_stays_on_one_server() {
    let mut pool = Pool::new(servers());
    let mut warm = BTreeSet::new();
    let mut hot = BTreeSet::new();

    for round in 1..=40 {
        hot.extend(ask(&mut pool, (1, 800), 100 * round..100 * round + 19));
        warm.extend(ask(&mut pool, (2, 800), round..round + 1));
    }
    assert_eq!((hot.len(), warm.len()), (8, 1));
}

#[test]
fn unused_prefix_expires() {
    let mut pool = Pool::new(servers());
    ask(&mut pool, (1, 4), 100..120);
    assert_eq!(popular_blocks(&pool, &[(1, 9)]), 4);

    for text in 1_000..3_100 {
        route(&mut pool, &[(text, 1)]);
    }
    assert_eq!(popular_blocks(&pool, &[(1, 9)]), 0);
}

#[test]
fn repeated_picks_for_the_same_requests_teach_nothing() {
    let mut pool = Pool::new(servers());
    for _retry in 0..50 {
        ask(&mut pool, (1, 4), 100..103);
    }
    assert_eq!(popular_blocks(&pool, &[(1, 9)]), 0);
}

#[test]
fn routing_key_wins_over_the_prompt() {
    let mut pool = Pool::new(servers());
    let keyed = |text| Work::default().with_key(7).with_prefix(prompt(&[(text, 2)]));

    let used: BTreeSet<String> = (0..4).map(|text| start(&mut pool, keyed(text))).collect();
    assert_eq!(used.len(), 1);
}

#[test]
fn input_without_a_block_of_its_own_goes_to_the_least_loaded() {
    let mut pool = Pool::new(servers().into_iter().map(|one| one.with_total_in_flight(1)));
    ask(&mut pool, (1, 4), 100..120);

    for name in ["gpu-2", "gpu-5"] {
        pool.endpoint(name).total_in_flight = 0;
        assert_eq!(route(&mut pool, &[]), name);
        assert_eq!(route(&mut pool, &[(1, 4)]), name);
        pool.endpoint(name).total_in_flight = 1;
    }
}

#[test]
fn load_on_the_owner_of_a_hot_key_is_bounded() {
    let mut pool = Pool::new(servers());
    for _request in 0..160 {
        start(&mut pool, Work::default().with_key(7));
    }

    let busiest = servers().iter().map(|one| pool.endpoint(&one.name).in_flight).max();
    assert_eq!(busiest, Some(160 / 8 * 125 / 100 + 4));
}

#[test]
fn full_server_is_picked_only_if_all_are_full() {
    let mut pool = Pool::new(servers().into_iter().map(|one| one.with_capacity(1)));
    let mut next = || start(&mut pool, Work::default().with_key(7));

    let used: BTreeSet<String> = (0..8).map(|_| next()).collect();
    assert_eq!(used.len(), 8);
    assert!(used.contains(&next()));
}

#[test]
fn weights_divide_the_prompts() {
    let weighted = |weight: u32| Endpoint::new(&weight.to_string()).with_weight(weight);
    let mut pool = Pool::new([0, 1, 3].map(weighted));

    let picked: String = (0..1_000).map(|text| route(&mut pool, &[(text, 1)])).collect();
    assert_eq!(picked.matches('0').count(), 0);
    assert!((700..800).contains(&picked.matches('3').count()));
}

#[test]
fn popular_prefixes_survive_a_restore() -> Result<(), Fault> {
    let mut old = Pool::new(servers());
    ask(&mut old, (1, 30), 100..120);
    let mut saved = old.save()?;

    let mut new = Pool::restore("", &saved)?;
    new.extend(servers());
    for question in 200..220 {
        let parts = [(1, 30), (question, 1)];
        assert_eq!(route(&mut new, &parts), route(&mut old, &parts));
    }

    saved.body.pop();
    assert!(matches!(Pool::restore("", &saved), Err(Fault::Invalid(_))));
    saved.body = vec![0; 8 + 16];
    assert!(matches!(Pool::restore("", &saved), Err(Fault::Invalid(_))), "a prefix of no blocks");
    Ok(())
}

#[test]
fn large_blocks_cover_no_more_than_the_host_hashes() -> Result<(), Fault> {
    let mut pool = Pool::open(r#"{"block-bytes": 65536}"#, 0)?;
    pool.extend(servers());

    // The questions start after the fourth block, which ends at 256 KiB.
    assert_eq!(ask(&mut pool, (1, 4), 100..140).len(), 1);
    assert_eq!(ask(&mut pool, (2, 3), 100..200).len(), 8);
    Ok(())
}

#[test]
fn bad_configurations_are_rejected() {
    for config in [
        r#"{"block-bytes": 15}"#,
        r#"{"block-bytes": 65537}"#,
        r#"{"load-factor": 99}"#,
        r#"{"slack": 4294967296}"#,
        r#"{"shared-kib": 0}"#,
        r#"{"depth": 2}"#,
    ] {
        assert!(matches!(PrefixCache::open(config.as_bytes()), Err(Fault::Invalid(_))), "{config}");
    }
}
