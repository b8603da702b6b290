//! Lane handshakes and stream framing keep the encoding of their frozen samples.

#[path = "../../../../../../tests/fixtures/samples.rs"]
mod samples;

use bytes::Bytes;
use futures::executor::block_on;
use futures::io::Cursor;
use libp2p::StreamProtocol;
use quorate_types::Lane;

use self::samples::{check, check_bytes, variants};
use super::{accept, open, protocol_of};
use crate::peer::frame::{FrameReader, FrameWriter, Incoming};

/// A sample is the negotiated protocol name, followed by the byte that opens the lane.
#[test]
fn lane_handshakes_match_frozen_samples() {
    let lanes = variants!(Lane;
        "append" => Append,
        "vote" => Vote,
        "snapshot" => Snapshot,
        "gossip" => Gossip,
        "call" => Call,
        "control" => Control,
        "blob" => Blob,
    );
    let encode = |lane: &Lane| {
        // The opener overwrites the first byte and reads the second as the echo.
        let stream = Cursor::new(vec![u8::MAX, lane.number()]);
        let stream = block_on(open(*lane, stream)).expect("the lane opens").into_inner();
        [protocol_of(*lane).as_ref().as_bytes(), &stream[..1]].concat()
    };
    check("lane-handshakes", &lanes, encode, |sample| {
        let (number, protocol) = sample.split_last().expect("a lane number");
        let protocol = StreamProtocol::new(str::from_utf8(protocol).expect("a protocol name"));
        let (lane, stream) =
            block_on(accept(protocol, Cursor::new(vec![*number]))).expect("a lane");
        assert_eq!(stream.into_inner(), [*number; 2], "the lane number is echoed");
        lane
    });
}

#[test]
fn stream_framing_matches_frozen_sample() {
    let (frames, mut stream) = ([Bytes::from("frame"), Bytes::new()], Vec::new());
    let mut writer = FrameWriter::new(&mut stream);
    block_on(writer.write(&frames)).expect("written");
    block_on(writer.close()).expect("written");
    let frozen = check_bytes("lane-framing", &[("two-frames-and-close", stream)]);

    let mut reader = FrameReader::new(frozen["two-frames-and-close"]);
    for expected in frames.map(Incoming::Frame).into_iter().chain([Incoming::CloseMarker]) {
        assert_eq!(block_on(reader.next()).expect("a frame"), expected);
    }
}
