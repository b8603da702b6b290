use std::collections::BTreeSet;

use quorate_sdk::Outcome;
use quorate_sdk::routing::{Endpoint, TestPool, Work};

use super::ModelThenPrefix;

#[test]
fn conversation_stays_on_one_server_of_its_model() {
    let names = ["a-1", "a-2", "b-1", "b-2"];
    let servers = names.map(|name| Endpoint::new(name).with_label("model", &name[..1]));
    let mut pool = TestPool::<ModelThenPrefix>::new(servers);
    let mut route = |conversation: u64, blocks: u64| {
        let prefix = (1..=blocks).map(|block| (conversation * 100 + block) << 32).collect();
        let work = Work::default().with_attribute("body:/model", "b").with_prefix(prefix);
        let server = pool.pick(work).map(str::to_owned).unwrap_or_default();
        pool.finish(&server, Outcome::Ok, 1);
        server
    };

    let first_turns = Vec::from_iter((0..20).map(|conversation| route(conversation, 2)));
    assert_eq!(first_turns, Vec::from_iter((0..20).map(|conversation| route(conversation, 5))));
    assert_eq!(BTreeSet::from_iter(first_turns), ["b-1", "b-2"].map(String::from).into());
}
