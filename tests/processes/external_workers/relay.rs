//! A TCP relay in front of a node, with which a test delays, changes or cuts a client's traffic.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::flow::Effects;

/// Sees each read in either direction. Returns the bytes to pass on, or `None` to disconnect.
type Filter<F> = fn(Vec<u8>, Effects) -> F;

/// Dropping the relay closes its port and its connections.
pub(super) struct Relay {
    pub(super) url: String,
    _listener: JoinSet<()>,
}

impl Relay {
    pub(super) async fn start<F>(node: &str, effects: &Effects, filter: Filter<F>) -> Self
    where
        F: Future<Output = Option<Vec<u8>>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let node = node.trim_start_matches("http://");
        let node = node.trim_end_matches('/').to_owned();
        let effects = effects.clone();

        let mut listening = JoinSet::new();
        listening.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _peer)) = listener.accept().await {
                connections.spawn(connect(client, node.clone(), effects.clone(), filter));
            }
        });
        Self { url, _listener: listening }
    }
}

pub(super) fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

async fn connect<F: Future<Output = Option<Vec<u8>>>>(
    mut client: TcpStream,
    node: String,
    effects: Effects,
    filter: Filter<F>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let (from_client, to_client) = client.split();
    let (from_node, to_node) = node.split();

    tokio::select! {
        ended = copy(from_client, to_node, &effects, filter) => ended,
        ended = copy(from_node, to_client, &effects, filter) => ended,
    }
}

async fn copy<F: Future<Output = Option<Vec<u8>>>>(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    effects: &Effects,
    filter: Filter<F>,
) -> io::Result<()> {
    loop {
        let mut bytes = Vec::with_capacity(64 << 10);
        if from.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }

        let Some(bytes) = filter(bytes, effects.clone()).await else { return Ok(()) };
        to.write_all(&bytes).await?;
        to.flush().await?;
    }
}
