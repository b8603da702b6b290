//! Tests of the trace model, on traces whose results can be worked out by hand.

use quorate_policy::Inputs;

use super::*;
use crate::scripted::scripted;

const SETUP: TraceSetup = TraceSetup {
    backends: 2,
    concurrency: 8,
    cache_blocks: 100,
    block_tokens: 16,
    miss_us: 1_000,
    token_us: 10,
    entry_nodes: 1,
    load_delay_us: 0,
};

fn request(at_us: u64, blocks: &[u64]) -> TraceRequest {
    let input_tokens = 16 * u32::try_from(blocks.len()).unwrap();
    TraceRequest { at_us, input_tokens, output_tokens: 5, blocks: blocks.to_vec() }
}

#[test]
fn cache_evicts_the_end_of_the_oldest_prompt() {
    let mut cache = BlockCache::new(4);
    let prompts: [&[u64]; 5] = [&[1, 2, 3], &[4, 5], &[1, 2, 3], &[4, 5], &[9, 4]];
    assert_eq!(prompts.map(|blocks| cache.admit(blocks)), [0, 0, 2, 1, 0]);
}

#[test]
fn policy_sees_equal_hashes_as_far_as_the_ids_are_equal() {
    let hashes = |blocks: &[u64], prefix_blocks| {
        let wanted = Inputs { prefix_blocks, block_bytes: 32, ..Inputs::default() };
        body::prefix(&request(0, blocks), SETUP.block_tokens, &wanted)
    };
    let [one, other] = [hashes(&[1, 2, 3], 64), hashes(&[1, 2, 4], 64)];

    // The JSON and the two shared blocks take 55 + 128 of 251 bytes.
    assert_eq!(body::size(&request(0, &[1, 2, 3]), SETUP.block_tokens), 251);
    let equal: Vec<bool> = one.iter().zip(&other).map(|(one, other)| one == other).collect();
    assert_eq!(equal, [true, true, true, true, true, false, false]);
    assert_eq!(hashes(&[1, 2, 3], 3), one[..3]);
}

#[test]
fn latency_counts_misses_tokens_and_the_queue() {
    let trace = vec![request(0, &[1, 2]), request(0, &[1, 3])];
    let model = TraceModel::new(trace, TraceSetup { concurrency: 1, ..SETUP });
    let result = model.run(&scripted(Inputs::default(), |_pool, _work| Some(0)), 1).unwrap();

    assert_eq!((result.hits_ppm.median, model.pooled_hits_ppm), (250_000, 250_000));
    assert_eq!(result.busiest_ppm.median, 2_000_000);
    assert_eq!((result.first_token_p50_us.median, result.p50_us.median), (2_000, 2_050));
    assert_eq!((result.first_token_p99_us.median, result.p99_us.median), (3_050, 3_100));
}

#[test]
fn entry_nodes_learn_of_load_only_after_the_delay() {
    let if_idle = scripted(Inputs::default(), |pool, _work| Some(u32::from(pool.totals[0] > 0)));
    let to_first = |load_delay_us| {
        let trace: Vec<_> = (0..8).map(|nth| request(100 * nth, &[nth])).collect();
        let setup = TraceSetup { entry_nodes: 2, load_delay_us, ..SETUP };
        engine::run(&trace, &setup, &if_idle, 1).unwrap().routed[0]
    };
    assert_eq!([to_first(0), to_first(10_000)], [1, 2]);
}

#[test]
fn declined_request_waits_until_its_deadline() {
    let model = TraceModel::new(vec![request(0, &[1])], SETUP);
    let later = scripted(Inputs::default(), |_pool, work| (work.inputs.now_ms >= 50).then_some(0));
    let result = model.run(&later, 1).unwrap();
    assert!(result.unrouted.median == 0 && result.p50_us.median > 50_000, "{result:?}");

    let never = model.run(&scripted(Inputs::default(), |_pool, _work| None), 1).unwrap();
    assert_eq!((never.unrouted.median, never.of_pooled_ppm), (1, None));
}

#[test]
fn runs_are_deterministic_per_seed() {
    let trace: Vec<_> =
        (0..200).map(|nth| request(300 * nth, &[nth % 70, 100 + nth % 70])).collect();
    let setup = TraceSetup { backends: 4, entry_nodes: 3, ..SETUP };
    let policy = ComparedPolicy::native("peak-ewma");

    let [first, again, other] =
        [4, 4, 5].map(|seed| engine::run(&trace, &setup, &policy, seed).unwrap());
    assert_eq!(first, again);
    assert_ne!(first, other);
}
