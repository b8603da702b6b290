//! A namespace for one test, on a node that several tests share.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use quorate_client::Client;
use tokio::sync::Mutex;

use super::TestCluster;

/// A test's own namespace. It gives no access to the node's process or files.
pub(crate) struct TestNamespace {
    pub(crate) name: String,
    pub(crate) cluster: Arc<TestCluster>,
}

impl TestNamespace {
    /// A new namespace on the shared node, for a test that changes nothing outside it.
    pub(crate) async fn shared() -> Self {
        // A static is never dropped, so the tests own the node, and the last of them stops it.
        static RUNNING: Mutex<Weak<TestCluster>> = Mutex::const_new(Weak::new());

        let mut running = RUNNING.lock().await;
        let cluster = match running.upgrade() {
            Some(cluster) => cluster,
            None => Arc::new(TestCluster::of(1).await),
        };
        *running = Arc::downgrade(&cluster);
        Self::on(cluster)
    }

    /// A namespace on a node of its own, for a test that affects the whole cluster.
    pub(crate) async fn alone() -> Self {
        Self::on(Arc::new(TestCluster::of(1).await))
    }

    fn on(cluster: Arc<TestCluster>) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Self { name: format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed)), cluster }
    }

    /// A new client. Tests cannot share one, because its connections end with a test's runtime.
    pub(crate) fn connect(&self) -> Client {
        self.cluster.connect()
    }

    pub(crate) fn url(&self) -> String {
        self.cluster.urls().remove(0)
    }

    pub(crate) fn token(&self) -> &str {
        self.cluster.token()
    }

    /// Runs a CLI command in this namespace. It must succeed.
    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        self.exits(command, 0, &[])
    }

    /// Runs a CLI command in this namespace. It must exit with `code` and print every fragment.
    #[track_caller]
    pub(crate) fn exits(&self, command: &str, code: i32, fragments: &[&str]) -> String {
        self.cluster.exits(&format!("{command} --namespace {}", self.name), code, fragments)
    }
}
