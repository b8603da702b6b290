//! Every admission frame keeps the encoding of its frozen sample.

use quorate_storage::{ClaimVerdict, DirectoryId, VoterClaim};
use quorate_types::Generation;

use super::message::{Envelope, Message, decode_cluster, encode_cluster};
use crate::samples::{check, check_bytes, variants, wrap};

#[test]
fn frames_match_frozen_samples() {
    let known =
        VoterClaim { directory: DirectoryId([0xd1; 16]), boot_count: 4, boot_id: 5, position: 6 };
    let mut messages = variants!(Message;
        "hello" => Claim(known),
        "verdict" => Response { boot: 0, verdict: ClaimVerdict::Valid, known },
        "continues" => Continues { beside: Generation { number: 3, nonce: 98 } },
    );
    let verdicts = variants!(ClaimVerdict;
        "valid" => Valid,
        "other-directory" => OtherDirectory,
        "behind" => Stale,
        "foreign" => Duplicate,
        "other-generation" => OtherGeneration,
    );
    messages.extend(wrap("verdict", verdicts, |verdict| Message::Response {
        boot: 7,
        verdict,
        known,
    }));
    let generations = [
        ("first-generation", Some(Generation::FIRST)),
        ("later-generation", Some(Generation { number: 2, nonce: 99 })),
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
