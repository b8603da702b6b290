//! Gives up a client that has stopped reading, whatever its connection carries.
//!
//! The time counts only while the socket refuses bytes, and starts over when it takes any. So a
//! stream with nothing to send is never stalled, and neither is a reader that is merely slow.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::tls::Socket;
use crate::server::response_budget::Account;

/// Makes the operating system report a slow reader's progress, and notice a client that is gone.
#[cfg(target_os = "linux")]
pub(super) fn configure(stream: &TcpStream, send_timeout: Duration) -> io::Result<()> {
    /// Otherwise Linux buffers megabytes, and takes more only when a third of them has been read.
    const UNSENT_BYTES_MAX: u32 = 64 << 10;

    let socket = socket2::SockRef::from(stream);
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    // An idle stream's keepalives never fill the socket, so only their missing acknowledgements tell.
    socket.set_tcp_user_timeout(Some(2 * send_timeout))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn configure(_stream: &TcpStream, _send_timeout: Duration) -> io::Result<()> {
    Ok(())
}

pub(super) struct SendTimeout {
    socket: Box<dyn Socket>,
    account: Account,
    /// The time since which the socket has refused bytes, and the next look at the timeout.
    blocked: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl SendTimeout {
    pub(super) const fn new(socket: Box<dyn Socket>, account: Account) -> Self {
        Self { socket, account, blocked: None }
    }

    /// Passes on the result of a write, or fails if writes have been pending for too long.
    fn watch<T>(&mut self, cx: &mut Context<'_>, sent: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if sent.is_ready() {
            self.blocked = None;
            return sent;
        }

        let interval = self.account.check_interval();
        let (since, check) =
            self.blocked.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(interval))));
        loop {
            ready!(check.as_mut().poll(cx));
            if since.elapsed() >= self.account.send_timeout() {
                break;
            }
            check.as_mut().reset(Instant::now() + interval);
        }

        let stalled_ms = since.elapsed().as_millis();
        let client = self.socket.tcp().peer_addr().ok();
        tracing::info!(?client, stalled_ms, "closing a connection whose client does not read");
        self.account.count_abandoned();

        // A reset frees the socket's buffer, and no client can take it for the end of a response.
        self.socket.tcp().set_zero_linger()?;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read")))
    }
}

impl Socket for SendTimeout {
    fn tcp(&self) -> &TcpStream {
        self.socket.tcp()
    }
}

impl AsyncRead for SendTimeout {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for SendTimeout {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sent = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.watch(cx, sent)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.watch(cx, sent)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = Pin::new(&mut self.socket).poll_flush(cx);
        self.watch(cx, sent)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = Pin::new(&mut self.socket).poll_shutdown(cx);
        self.watch(cx, sent)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::net::TcpListener;

    use super::*;
    use crate::ApiOptions;
    use crate::server::response_budget::ResponseBudget;

    const PIPE_BYTES: usize = 1024;

    /// Carries its bytes in memory, so that they move in step with the paused clock.
    struct Pipe(DuplexStream, TcpStream);

    impl Socket for Pipe {
        fn tcp(&self) -> &TcpStream {
            &self.1
        }
    }

    impl AsyncRead for Pipe {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(cx, buffer)
        }
    }

    impl AsyncWrite for Pipe {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.0).poll_write(cx, bytes)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(cx)
        }
    }

    /// The server's end of a connection, and the client's.
    async fn connection() -> (SendTimeout, DuplexStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let tcp = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("open");
        let (server, client) = tokio::io::duplex(PIPE_BYTES);
        let account = ResponseBudget::new(&ApiOptions::new("token")).account();
        (SendTimeout::new(Box::new(Pipe(server, tcp)), account), client)
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_and_slow_reader_are_not_cut() {
        let (mut server, mut client) = connection().await;
        let write = async {
            for _burst in 0..2 {
                server.write_all(&[7; 5 * PIPE_BYTES]).await.expect("not cut");
                sleep(Duration::from_secs(3_600)).await;
            }
        };
        let read = async {
            for _part in 0..10 {
                sleep(Duration::from_secs(59)).await;
                client.read_exact(&mut [0; PIPE_BYTES]).await.expect("a part");
            }
        };
        tokio::join!(write, read);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_is_cut_and_sooner_if_it_holds_scarce_memory() {
        for (held_mib, expected_seconds) in [(0, 60), (200, 5)] {
            let (mut server, _client) = connection().await;
            let _share = server.account.take(held_mib << 20);

            let started = Instant::now();
            let error = server.write_all(&[7; 2 * PIPE_BYTES]).await.expect_err("given up");
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            assert_eq!(started.elapsed().as_secs(), expected_seconds);
        }
    }
}
