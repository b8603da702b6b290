//! An HTTP server whose responses the test writes byte by byte.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, until_async};

/// A request that the mock has read. Dropping it closes its connection.
pub(super) struct Received {
    /// The request line and the headers.
    pub(super) head: String,
    pub(super) body: Vec<u8>,
    pub(super) socket: BufReader<TcpStream>,
}

impl Received {
    async fn read(socket: TcpStream) -> Option<Self> {
        socket.set_nodelay(true).ok()?;
        let mut socket = BufReader::new(socket);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            socket.read_line(&mut head).await.ok().filter(|count| *count > 0)?;
        }

        let mut received = Self { head, body: Vec::new(), socket };
        let length = received.header("content-length").map_or(Ok(0), str::parse).ok()?;
        received.body.resize(length, 0);
        received.socket.read_exact(&mut received.body).await.ok()?;
        Some(received)
    }

    /// The method and the target.
    pub(super) fn line(&self) -> &str {
        self.head.split(" HTTP/1.1").next().expect("a request line")
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(super) async fn write(&mut self, text: &str) {
        self.socket.write_all(text.as_bytes()).await.expect("an open connection");
    }

    /// Sends a whole response.
    pub(super) async fn answer(&mut self, status: u16, body: &str) {
        self.write(&response(status, body)).await;
    }

    /// Begins a chunked response.
    pub(super) async fn begin(&mut self, first: &str) {
        self.write("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await;
        self.chunk(first).await;
    }

    /// An empty chunk ends the response.
    pub(super) async fn chunk(&mut self, text: &str) {
        self.write(&format!("{:x}\r\n{text}\r\n", text.len())).await;
    }

    /// Waits until the proxy closes the connection, without having sent anything more.
    pub(super) async fn closed(&mut self) {
        let read = timeout(TIMEOUT, self.socket.read_u8()).await.expect("a closed connection");
        read.expect_err("no further request");
    }
}

fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// A path that the mock answers by itself.
#[derive(Default)]
struct Page {
    response: String,
    /// The head of the latest request.
    request: Option<String>,
}

type Pages = Arc<Mutex<BTreeMap<String, Page>>>;

pub(super) struct Mock {
    address: SocketAddr,
    /// Keeps the port while the mock does not listen.
    _reservation: TcpSocket,
    server: JoinSet<()>,
    pages: Pages,
    sender: UnboundedSender<Received>,
    requests: UnboundedReceiver<Received>,
}

fn bound(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    socket.bind(address).expect("a free port");
    socket
}

impl Mock {
    pub(super) fn start() -> Self {
        let reservation = bound((Ipv4Addr::LOCALHOST, 0).into());
        let (sender, requests) = unbounded_channel();
        let mut mock = Self {
            address: reservation.local_addr().expect("an address"),
            _reservation: reservation,
            server: JoinSet::new(),
            pages: Pages::default(),
            sender,
            requests,
        };
        mock.listen();
        mock
    }

    pub(super) fn host(&self) -> String {
        self.address.to_string()
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn listen(&mut self) {
        let listener = bound(self.address).listen(128).expect("a listener");
        self.server.spawn(serve(listener, Arc::clone(&self.pages), self.sender.clone()));
    }

    /// Refuses connections from now on.
    pub(super) async fn stop(&mut self) {
        self.server.shutdown().await;
        // A child process that is just being spawned may still have a copy of the listener.
        until_async("a refusal", async || TcpStream::connect(self.address).await.err()).await;
    }

    pub(super) fn set_page(&self, path: &str, status: u16, body: &str) {
        let mut pages = self.pages.lock();
        pages.entry(format!("GET {path}")).or_default().response = response(status, body);
    }

    /// Waits for a request for a page, and returns its head.
    pub(super) async fn page_request(&self, path: &str) -> String {
        let line = format!("GET {path}");
        until_async(&line, async || self.pages.lock()[&line].request.clone()).await
    }

    pub(super) async fn next(&mut self) -> Received {
        timeout(TIMEOUT, self.requests.recv()).await.expect("a request").expect("a sender")
    }

    #[track_caller]
    pub(super) fn assert_no_request(&mut self) {
        assert_eq!(self.requests.try_recv().ok().map(|received| received.head), None);
    }
}

async fn serve(listener: TcpListener, pages: Pages, requests: UnboundedSender<Received>) {
    while let Ok((socket, _peer)) = listener.accept().await {
        tokio::spawn(serve_connection(socket, Arc::clone(&pages), requests.clone()));
    }
}

async fn serve_connection(socket: TcpStream, pages: Pages, requests: UnboundedSender<Received>) {
    // The proxy's check for a listener sends no request.
    let Some(mut received) = Received::read(socket).await else { return };

    let page = pages.lock().get_mut(received.line()).map(|page| {
        page.request = Some(received.head.clone());
        page.response.clone()
    });
    // Either fails only once the scenario has ended.
    match page {
        Some(response) => received.socket.write_all(response.as_bytes()).await.ok(),
        None => requests.send(received).ok(),
    };
}

/// Checks that an upstream whose body is not read has to wait, and that the body then arrives whole.
/// The upstream has sent a head with `connection: close`.
pub(super) async fn assert_back_pressure(mut received: Received, mut response: reqwest::Response) {
    /// Far more than the window and all socket buffers.
    const BUFFERED_MAX: usize = 48 << 20;
    /// A prime, so that a lost or repeated part shifts the pattern.
    const PERIOD: usize = 89;

    let pattern: Vec<u8> = (b'#'..).take(PERIOD).collect::<Vec<_>>().repeat(8192);

    // A busy machine may end this loop early, which cannot fail the test.
    let mut written = 0;
    let write_timeout = Duration::from_millis(500);
    while let Ok(count) =
        timeout(write_timeout, received.socket.write(&pattern[written % PERIOD..])).await
    {
        written += count.expect("an open connection");
        assert!(written < BUFFERED_MAX, "the upstream is not held back");
    }

    let finish = async {
        let rest = &pattern[written % PERIOD..];
        received.socket.write_all(rest).await.expect("an open connection");
        received.socket.shutdown().await.expect("an open connection");
        written + rest.len()
    };
    let read_all = async {
        let mut read = 0;
        while let Some(chunk) = response.chunk().await.expect("no cut") {
            assert!(pattern[read % PERIOD..].starts_with(&chunk), "wrong bytes after {read}");
            read += chunk.len();
        }
        read
    };
    let (total, read) = tokio::join!(finish, read_all);
    assert_eq!(read, total);
}
