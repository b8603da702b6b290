//! Searches read only the packs that may have a match.

use std::collections::BTreeSet;

use quorate_types::GroupId;
use quorate_types::service::{Erasure, LinkQuery};
use quorate_types::session::LABEL_SESSION;
use quorate_types::task::LABEL_FAIRNESS_KEY;

use super::*;
use crate::{Command, Views};

fn order(number: usize) -> TaskSpec {
    TaskSpec { labels: [("order".to_owned(), number.to_string())].into(), ..task(&[]) }
}

fn query(label: &str) -> TaskQuery {
    let mut query = TaskQuery::default();
    query.labels.push(label.parse().expect("a filter"));
    query.filter.limit = 100;
    query
}

fn page(query: &TaskQuery) -> TaskRead {
    TaskRead::Page(Box::new(query.clone().into()))
}

fn found(world: &World, query: TaskQuery) -> Vec<TaskId> {
    list(world, query).concat().iter().map(|task| task.id).collect()
}

/// Prepares a read, and checks the number of packs that it opens.
#[track_caller]
fn read_packs(world: &World, read: TaskRead, packs: usize) -> Views {
    let mut read = ArchiveRead::new(world.views(), read);
    let mut opened = BTreeSet::new();
    while let wanted @ [_, ..] = read.wanted().as_slice() {
        for pack in wanted {
            opened.insert(pack.digest);
            read.load(pack, &world.packs[&pack.digest]).expect("a pack");
        }
    }

    assert_eq!(opened.len(), packs);
    read.into_views()
}

#[test]
fn search_and_removal_open_only_the_pack_with_the_label() {
    let (mut world, worker) = world();
    let mut ids = Vec::new();
    for number in 0..1200 {
        // Two retentions make the packs share their blocks of ids.
        let spec = TaskSpec { retention_ms: 3_600_000 << (number % 2), ..order(number) };
        ids.push(run(&mut world, worker, spec));
        if number % 50 == 49 {
            world.archive();
        }
    }
    assert_eq!(world.ledger.packs().count(), 48);

    for number in [0, 63, 64, 601, 1199, 1200] {
        let expected = Vec::from_iter(ids.get(number).copied());
        let query = query(&format!("order={number}"));
        for newest_first in [false, true] {
            let query = TaskQuery { newest_first, ..query.clone() };
            read_packs(&world, page(&query), expected.len());
            assert_eq!(found(&world, query), expected);
        }

        // One page suffices, although a removal examines only 1,000 tasks.
        let selector = TaskSelector::Matching {
            namespace: "default".into(),
            state: None,
            queue: None,
            from: None,
            labels: query.labels,
            capabilities: Vec::new(),
        };
        let views =
            read_packs(&world, TaskRead::Removal(Box::new(selector.clone())), expected.len());
        let removal =
            ShardCommand::RemoveListed { tasks: expected.clone(), state: None, next: None };
        assert_eq!(views.system().listed_removal(&selector), Ok((removal, 0)));

        for links in [LinkQuery::Removable(selector.clone()), LinkQuery::Selected(selector)] {
            let read = TaskRead::Links(GroupId::SYSTEM, Box::new(links.clone()));
            let page =
                read_packs(&world, read, expected.len()).system().links(&links).expect("a page");
            assert_eq!(Vec::from_iter(page.tasks.iter().map(|task| task.id)), expected);
            assert_eq!(page.next, None);
        }
    }
}

#[test]
fn every_kind_of_condition_finds_its_pack() {
    let mut world = World::with_node();
    let worker = world.with_agent(&["gpu", "chat"]);
    let mut by_queue = TaskQuery::default();
    by_queue.filter.queue = Some("mail".into());
    let cases = [
        (order(1), query("order")),
        (task(&["gpu"]), TaskQuery { capabilities: vec!["gpu".into()], ..TaskQuery::default() }),
        (TaskSpec { queue: "mail".into(), ..task(&[]) }, by_queue),
        (
            TaskSpec { fairness_key: Some("acme".into()), ..task(&[]) },
            query(&format!("{LABEL_FAIRNESS_KEY}=acme")),
        ),
        (task(&["chat"]).in_session("ada"), query(&format!("{LABEL_SESSION}=ada"))),
    ];
    let archived = cases.map(|(spec, query)| {
        let id = run(&mut world, worker, spec);
        world.archive();
        (id, query)
    });

    for (id, query) in archived {
        read_packs(&world, page(&query), 1);
        assert_eq!(found(&world, query), [id]);
    }
}

#[test]
fn pack_without_a_filter_is_always_read() {
    let (mut world, worker) = world();
    let old = run(&mut world, worker, order(1));
    let ShardCommand::Archive(pack, tasks, _filter) = world.pack().remove(0) else {
        panic!("a new pack has a filter")
    };
    // The state has such packs from before feature level 26.
    world.apply(ShardCommand::Archive(pack, tasks, bytes::Bytes::new()));
    let new = run(&mut world, worker, order(1));
    world.archive();

    assert_eq!(found(&world, query("order=1")), [old, new]);
    read_packs(&world, page(&query("order=2")), 1);
}

#[test]
fn compaction_takes_a_removed_label_out_of_the_filter() {
    let (mut world, worker) = world();
    let [removed, kept] = [1, 2].map(|number| run(&mut world, worker, order(number)));
    world.archive();
    world.apply(ShardCommand::RemoveTasks(TaskSelector::Id(removed)));
    read_packs(&world, page(&query("order=1")), 1);

    let pack = world.ledger.listed_packs().remove(0);
    let rewritten = pack.rewrite(&world.packs[&pack.digest()]).expect("a pack");
    let (content, rewrite) = rewritten.expect("a removed task");
    world.packs.insert(rewrite.new, content);
    world.apply(Command::Erase(Erasure::Pack(rewrite)));
    world.restart();

    read_packs(&world, page(&query("order=1")), 0);
    assert_eq!(found(&world, query("order=2")), [kept]);
}
