use quorate_sdk::routing::TestPool;

use super::*;

fn agent(name: &str, zone: &str) -> Endpoint {
    Endpoint::new(name).with_label("zone", zone).with_capacity(10)
}

fn pool_in(zone: &str, endpoints: impl IntoIterator<Item = Endpoint>) -> TestPool<Zone> {
    let mut pool = TestPool::new(endpoints);
    pool.set_entry_label("zone", zone);
    pool
}

/// Makes picks that stay in flight, and joins the names.
fn picks(pool: &mut TestPool<Zone>, count: usize) -> String {
    (0..count).filter_map(|_| pool.pick(Work::default()).map(str::to_owned)).collect()
}

#[test]
fn work_spills_over_only_while_the_zone_is_busy() {
    let mut pool = pool_in("a", [agent("b", "b"), agent("a", "a")]);
    assert_eq!(picks(&mut pool, 10), "aaaaaaaabb");

    pool.finish("a", quorate_sdk::Outcome::Ok, 1);
    assert_eq!(picks(&mut pool, 2), "ab");
}

#[test]
fn busy_zones_fill_in_proportion_to_capacity() {
    let mut pool = pool_in("a", [agent("a", "a"), agent("b", "b").with_capacity(30)]);
    assert_eq!(picks(&mut pool, 80).matches('a').count(), 20);
}

#[test]
fn weights_divide_the_work_within_a_zone() {
    let weighted = |name, weight| agent(name, "a").with_weight(weight);
    let mut pool = pool_in("a", [weighted("0", 0), weighted("1", 1), weighted("3", 3)]);

    let picked = picks(&mut pool, 8);
    assert_eq!(['0', '1', '3'].map(|name| picked.matches(name).count()), [0, 2, 6]);
    assert_eq!(pool.pick_except(Work::default(), &["1", "3"]), Some("0"));
}

#[test]
fn retry_leaves_the_zone_if_it_must() {
    let mut pool = pool_in("a", [agent("a", "a"), agent("b", "b")]);
    assert_eq!(pool.pick_except(Work::default(), &["a"]), Some("b"));
}

#[test]
fn work_without_a_zone_goes_to_the_least_loaded() {
    let unlabelled = Endpoint::new("u").with_total_in_flight(3);
    let mut pool = TestPool::new([unlabelled, agent("b", "b")]);
    assert_eq!(picks(&mut pool, 3), "bbb");
}

#[test]
fn label_and_threshold_are_configurable() -> Result<(), Fault> {
    let mut pool = TestPool::open(r#"{"label": "rack", "spill-at": 20}"#, 1)?;
    pool.extend([agent("z", "a"), agent("r", "b").with_node_label("rack", "7")]);
    pool.set_entry_label("zone", "a");
    pool.set_entry_label("rack", "7");

    assert_eq!(picks(&mut pool, 3), "rrz");
    Ok(())
}

#[test]
fn bad_configurations_are_rejected() {
    for config in [
        r#"{"label": ""}"#,
        r#"{"label": 1}"#,
        r#"{"spill-at": 0}"#,
        r#"{"spill-at": 101}"#,
        r#"{"spill-at": "80"}"#,
        r#"{"zone": 1}"#,
    ] {
        assert!(matches!(Zone::open(config.as_bytes()), Err(Fault::Invalid(_))), "{config}");
    }
}

#[test]
fn instances_with_different_slots_and_seeds_agree() -> Result<(), Fault> {
    let mut endpoints = [agent("a", "a").with_total_in_flight(5), agent("b", "b"), agent("c", "a")];
    for seed in 0..3 {
        let mut pool = TestPool::open("", seed)?;
        endpoints.rotate_left(1);
        pool.extend(endpoints.clone());
        pool.set_entry_label("zone", "a");

        assert_eq!(picks(&mut pool, 5), "ccccc");
    }
    Ok(())
}

#[test]
fn restored_instance_breaks_ties_like_the_original() -> Result<(), Fault> {
    let endpoints = ["a", "b", "c", "d"].map(|name| agent(name, "a"));
    let mut old = TestPool::new(endpoints.clone());
    picks(&mut old, 4);

    let mut new = TestPool::restore("", &old.save()?)?;
    new.extend(endpoints);

    assert_eq!(picks(&mut new, 20), picks(&mut old, 20));
    Ok(())
}
