//! Members that have nothing but the decisions, and their keys.

use quorate_types::council::{CouncilReply, CouncilStatus};

use super::*;
use crate::ArchiveWriter;

/// Stops the members, and starts each on a disk with these decisions of the first.
async fn restore(
    old: Vec<Member>,
    queues: &Queues,
    heights: impl Iterator<Item = u64>,
) -> Vec<Member> {
    let mut decisions: Vec<Bytes> = Vec::new();
    for height in heights {
        decisions.push(cbor::encode(&old[0].decision(height).await).into());
    }
    old.iter().for_each(|member| member.handle.close());

    let mut members: Vec<Member> = Vec::new();
    for (id, before) in (1..).zip(old) {
        let disk = MemoryDisk::new();
        let writer = ArchiveWriter::create(disk.clone()).await.expect("created");
        for decision in &decisions {
            writer.append(decision).await.expect("written");
        }
        writer.finish().await.expect("synced");

        let member = Member::start(id, queues, disk.crash(), before.key_disk.crash()).await;
        members.iter().for_each(|other| member.connect(other));
        members.push(member);
    }
    members
}

async fn status(member: &Member) -> CouncilStatus {
    let reply = member.handle.request(CouncilRequest::Status, 1_000).await;
    let Ok(CouncilReply::Status(status)) = reply else { panic!("{reply:?}") };
    *status
}

async fn height_of(member: &Member, request: CouncilRequest) -> u64 {
    let reply = member.handle.request(request, 60_000).await;
    let Ok(CouncilReply::Decided(decided)) = reply else { panic!("{reply:?}") };
    decided.height
}

#[test]
fn council_goes_on_after_its_last_decision_although_an_earlier_one_is_lost() {
    run(async |members, queues| {
        let members = restore(members, &queues, (1..=HEIGHTS).filter(|it| *it != 9)).await;
        assert_eq!(status(&members[0]).await.epoch, 1);
        assert_eq!(height_of(&members[0], proposal(20)).await, 20, "a repeat is decided once");
        assert_eq!(height_of(&members[0], proposal(1_000)).await, HEIGHTS + 1);

        // The new log restores by itself.
        members[0].handle.close();
        let (disk, key_disk) = (members[0].disk.crash(), members[0].key_disk.crash());
        let restarted = Member::start(1, &queues, disk, key_disk).await;
        members[1..].iter().for_each(|other| restarted.connect(other));
        members[3].handle.close();
        assert_eq!(height_of(&restarted, proposal(1_001)).await, HEIGHTS + 2);
    });
}

#[test]
fn members_that_voted_after_the_last_decision_never_decide_that_height_again() {
    run(async |members, queues| {
        let members = restore(members, &queues, 1..HEIGHTS).await;
        assert_eq!(status(&members[0]).await.height, HEIGHTS - 1);

        let reply = members[0].handle.request(proposal(1_000), 10_000).await;
        assert!(reply.is_err(), "{reply:?}");
    });
}
