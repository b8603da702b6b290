//! Every frame keeps the encoding of its frozen sample.

#[path = "../../../../../tests/fixtures/samples.rs"]
mod samples;

use std::sync::LazyLock;

use quorate_types::gossip::{Clock, Dot, Writer};
use quorate_types::{NodeId, Time};

use self::samples::{Samples, check, variants};
use crate::entry::{Entry, Sibling};
use crate::frame::{Digest, Encoder, Frame, Page, Pull, Push, decode_entries};

const WRITER: Writer = Writer { boot: 0x64f1_c2a0_7b3e_51d2, node: NodeId(3) };
const PATH: &str = "\u{7}defaultstatus/a";

fn clock() -> Clock {
    Clock::from(vec![Dot { writer: WRITER, counter: 300 }])
}

fn entry() -> Entry {
    let sibling = |counter, lww, expires| Sibling {
        dot: Dot { writer: WRITER, counter },
        value: "value".into(),
        lww,
        expires,
    };
    let siblings =
        vec![sibling(7, None, None), sibling(300, Some(Time(1 << 50)), Some(Time(5000)))];
    Entry { clock: clock(), siblings }
}

static ENTRIES: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut entries = Encoder::default();
    entries.entry(Time::ZERO, PATH, &entry(), &Clock::default());
    entries.0
});

pub(super) fn frames() -> Samples<Frame<'static>> {
    let (entries, relay) = (ENTRIES.as_slice(), vec![NodeId(4), NodeId(5)]);
    let page = Page { id: 9, seen: clock(), collected: None, until: None, entries };
    variants!(Frame;
        "push" => Push(Push { hops: 2, relay, writer: WRITER, after: 299, upto: 300, entries }),
        "digest" => Digest(Digest { wants_reply: true, unsettled: 4, seen: clock() }),
        "pull" => Pull(Pull { id: 9, seen: clock(), after: PATH }),
        "last-page" => Page(page.clone()),
        "complete-page" => Page(Page { collected: Some(clock()), until: Some(PATH), ..page }),
    )
}

#[test]
fn frames_match_frozen_samples() {
    assert_eq!(decode_entries(Time::ZERO, &ENTRIES), Some(vec![(PATH, entry())]));
    check("gossip-key-frames", &frames(), Frame::encode, |it| Frame::decode(it).expect("a frame"));
}
