//! TCP proxies into the namespaces. A node's HTTP API listens on its namespace's loopback, and a
//! proxy at the same address outside forwards to it. A paused, killed or partitioned node looks as
//! it would to a neighbouring host.

use std::net::{SocketAddr, TcpListener};
use std::thread::JoinHandle;

use tokio::net::TcpStream;
use tokio::sync::watch;

use super::netns::Netns;

/// The proxies of all nodes, running until dropped.
pub(crate) struct Proxies {
    close: Option<watch::Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Proxies {
    /// Starts one proxy per namespace and API address.
    pub(crate) fn open(namespaces: &[Netns], served: &[SocketAddr]) -> std::io::Result<Self> {
        let (close, closed) = watch::channel(());
        let mut threads = Vec::new();
        for (netns, at) in namespaces.iter().zip(served) {
            let listener = TcpListener::bind(at)?;
            listener.set_nonblocking(true)?;
            let (at, closed) = (*at, closed.clone());
            threads.push(netns.inside(move || serve(listener, at, closed)));
        }
        Ok(Self { close: Some(close), threads })
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        drop(self.close.take());
        for thread in self.threads.drain(..) {
            thread.join().ok();
        }
    }
}

fn serve(listener: TcpListener, at: SocketAddr, mut closed: watch::Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let listener =
            tokio::net::TcpListener::from_std(listener).expect("a non-blocking listener");
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                _closed = closed.changed() => return,
            };
            if let Ok((outside, _from)) = accepted {
                tokio::spawn(pass(outside, at));
            }
        }
    });
}

/// Forwards until either side closes. If the node is down, the connection is closed at once.
async fn pass(mut outside: TcpStream, at: SocketAddr) {
    let Ok(mut inside) = TcpStream::connect(at).await else { return };
    if outside.set_nodelay(true).is_ok() && inside.set_nodelay(true).is_ok() {
        tokio::io::copy_bidirectional(&mut outside, &mut inside).await.ok();
    }
}
