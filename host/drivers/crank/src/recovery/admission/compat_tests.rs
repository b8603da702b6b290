//! Every admission frame keeps the encoding of its frozen sample.

use quorate_storage::{DirectoryId, Life, Verdict};
use quorate_types::Era;

use super::message::{Said, Word, read_cluster, write_cluster};
use crate::samples::{check, check_bytes, variants, wrap};

#[test]
fn frames_match_frozen_samples() {
    let known = Life { directory: DirectoryId([0xd1; 16]), life: 4, boot: 5, position: 6 };
    let mut messages = variants!(Word;
        "hello" => Here(known),
        "verdict" => Heard { boot: 0, verdict: Verdict::Sound, known },
        "continues" => GoesOn { beside: Era { number: 3, mark: 98 } },
    );
    let verdicts = variants!(Verdict;
        "valid" => Sound,
        "other-directory" => OtherDirectory,
        "behind" => Behind,
        "foreign" => Elsewhere,
        "other-generation" => OtherEra,
    );
    messages.extend(wrap("verdict", verdicts, |verdict| Word::Heard { boot: 7, verdict, known }));
    let generations = [
        ("first-generation", Some(Era::FIRST)),
        ("later-generation", Some(Era { number: 2, mark: 99 })),
        ("unknown-generation", None),
    ];
    let frames: Vec<_> = generations
        .into_iter()
        .flat_map(|(name, era)| wrap(name, messages.clone(), |word| Said { era, word }))
        .collect();
    let decode = |frame: &[u8]| Said::read(frame).expect("a frame");
    check("admission-frames", &frames, |frame| frame.write(), decode);

    let frozen = check_bytes("admission-cluster-id", &[("cluster-id", write_cluster("prod"))]);
    assert_eq!(read_cluster(frozen["cluster-id"]), Some("prod"));
}
