//! Every admission frame keeps the encoding of its frozen sample.

use quorate_storage::{DirectoryId, Life, Verdict};
use quorate_types::Era;

use super::message::{Envelope, Message, decode_cluster, encode_cluster};
use crate::samples::{check, check_bytes, variants, wrap};

#[test]
fn frames_match_frozen_samples() {
    let known = Life { directory: DirectoryId([0xd1; 16]), life: 4, boot: 5, position: 6 };
    let mut messages = variants!(Message;
        "hello" => Claim(known),
        "verdict" => Response { boot: 0, verdict: Verdict::Sound, known },
        "continues" => Continues { beside: Era { number: 3, mark: 98 } },
    );
    let verdicts = variants!(Verdict;
        "valid" => Sound,
        "other-directory" => OtherDirectory,
        "behind" => Behind,
        "foreign" => Elsewhere,
        "other-generation" => OtherEra,
    );
    messages.extend(wrap("verdict", verdicts, |verdict| Message::Response {
        boot: 7,
        verdict,
        known,
    }));
    let generations = [
        ("first-generation", Some(Era::FIRST)),
        ("later-generation", Some(Era { number: 2, mark: 99 })),
        ("unknown-generation", None),
    ];
    let frames: Vec<_> = generations
        .into_iter()
        .flat_map(|(name, generation)| {
            wrap(name, messages.clone(), |message| Envelope { generation, message })
        })
        .collect();
    let decode = |frame: &[u8]| Envelope::read(frame).expect("a frame");
    check("admission-frames", &frames, |frame| frame.write(), decode);

    let frozen = check_bytes("admission-cluster-id", &[("cluster-id", encode_cluster("prod"))]);
    assert_eq!(decode_cluster(frozen["cluster-id"]), Some("prod"));
}
