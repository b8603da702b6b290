//! The lane handshake: the opener writes the lane number and the acceptor echoes it. Afterwards the
//! opener only writes and the acceptor only reads.
//!
//! The echo costs one round trip per lane and connection, and proves that the peer's reader exists.
//! With optimistic negotiation (`V1Lazy`) alone, a rejected lane would appear open.

#[cfg(test)]
mod compat_tests;

use std::io;

use futures::future::BoxFuture;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, FutureExt};
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::{Stream, StreamProtocol};
use quorate_types::Lane;

const RAFT: StreamProtocol = StreamProtocol::new("/quorate/raft/1");
const GOSSIP: StreamProtocol = StreamProtocol::new("/quorate/gossip/1");
const CALL: StreamProtocol = StreamProtocol::new("/quorate/call/1");
const BLOB: StreamProtocol = StreamProtocol::new("/quorate/blob/1");

fn protocol_of(lane: Lane) -> StreamProtocol {
    match lane {
        Lane::Append | Lane::Vote | Lane::Snapshot => RAFT,
        Lane::Gossip => GOSSIP,
        Lane::Call | Lane::Control => CALL,
        Lane::Blob => BLOB,
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{protocol} has no lane {number}")]
    UnknownLane { protocol: StreamProtocol, number: u8 },
    #[error("lane {requested} was opened and lane {echoed} confirmed")]
    WrongEcho { requested: u8, echoed: u8 },
    #[error("the stream broke before the lane was open")]
    Broken(#[from] io::Error),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenLane(pub(crate) Lane);

impl UpgradeInfo for OpenLane {
    type Info = StreamProtocol;
    type InfoIter = std::iter::Once<StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once(protocol_of(self.0))
    }
}

impl OutboundUpgrade<Stream> for OpenLane {
    type Output = Stream;
    type Error = HandshakeError;
    type Future = BoxFuture<'static, Result<Stream, HandshakeError>>;

    fn upgrade_outbound(self, stream: Stream, _: StreamProtocol) -> Self::Future {
        open(self.0, stream).boxed()
    }
}

async fn open<S: AsyncRead + AsyncWrite + Unpin>(
    lane: Lane,
    mut stream: S,
) -> Result<S, HandshakeError> {
    let requested = lane.number();
    stream.write_all(&[requested]).await?;
    stream.flush().await?;
    let mut echo = [0];
    stream.read_exact(&mut echo).await?;
    let [echoed] = echo;
    if echoed == requested {
        Ok(stream)
    } else {
        Err(HandshakeError::WrongEcho { requested, echoed })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptLane;

impl UpgradeInfo for AcceptLane {
    type Info = StreamProtocol;
    type InfoIter = std::array::IntoIter<StreamProtocol, 4>;

    fn protocol_info(&self) -> Self::InfoIter {
        [RAFT, GOSSIP, CALL, BLOB].into_iter()
    }
}

impl InboundUpgrade<Stream> for AcceptLane {
    type Output = (Lane, Stream);
    type Error = HandshakeError;
    type Future = BoxFuture<'static, Result<(Lane, Stream), HandshakeError>>;

    fn upgrade_inbound(self, stream: Stream, protocol: StreamProtocol) -> Self::Future {
        accept(protocol, stream).boxed()
    }
}

async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    protocol: StreamProtocol,
    mut stream: S,
) -> Result<(Lane, S), HandshakeError> {
    let mut byte = [0];
    stream.read_exact(&mut byte).await?;
    let [number] = byte;
    let lane = Lane::from_number(number)
        .filter(|lane| protocol_of(*lane) == protocol)
        .ok_or(HandshakeError::UnknownLane { protocol, number })?;
    stream.write_all(&byte).await?;
    stream.flush().await?;
    Ok((lane, stream))
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use futures::executor::block_on;

    use super::*;

    struct MockStream {
        input: &'static [u8],
        output: Vec<u8>,
    }

    fn peer(input: &'static [u8]) -> MockStream {
        MockStream { input, output: Vec::new() }
    }

    impl AsyncRead for MockStream {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffer: &mut [u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.input).poll_read(cx, buffer)
        }
    }

    impl AsyncWrite for MockStream {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.output).poll_write(cx, bytes)
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn every_lane_opens_under_its_protocol_and_is_confirmed() {
        for lane in Lane::ALL {
            let input: &'static [u8] = Box::leak(Box::new([lane.number()]));
            let opened = block_on(open(lane, peer(input))).unwrap();
            let (accepted, end) = block_on(accept(protocol_of(lane), peer(input))).unwrap();
            assert_eq!(accepted, lane);
            assert_eq!(opened.output, end.output, "the number there and the number back");
        }
    }

    #[test]
    fn mismatched_or_unknown_lane_is_rejected() {
        for (protocol, input) in [(RAFT, &[3]), (GOSSIP, &[0]), (CALL, &[6]), (BLOB, &[255])] {
            let refused = block_on(accept(protocol, peer(input)));
            assert!(matches!(refused, Err(HandshakeError::UnknownLane { .. })));
        }
        let silent = block_on(accept(RAFT, peer(&[])));
        assert!(matches!(silent, Err(HandshakeError::Broken(_))));
    }

    #[test]
    fn opener_rejects_wrong_or_missing_echo() {
        let wrong = block_on(open(Lane::Vote, peer(&[0])));
        assert!(matches!(wrong, Err(HandshakeError::WrongEcho { requested: 1, echoed: 0 })));
        let silent = block_on(open(Lane::Vote, peer(&[])));
        assert!(matches!(silent, Err(HandshakeError::Broken(_))));
    }
}
