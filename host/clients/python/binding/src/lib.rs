//! The Python extension `_quorate_core`: a worker's core, and the thread that keeps it connected.
//!
//! That thread never takes the GIL, so no handler can keep it from renewing leases. Python's threads
//! call the core directly, and a byte on a socket tells their event loop that there is news.

mod connection;
mod engine;
mod warnings;

use std::borrow::Cow;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use quorate_bridge::Settings;
use quorate_client::binding;
use quorate_types::text::error_chain;

use self::connection::Connection;
use self::engine::Shared;

/// A method raises `RuntimeError` once the core has failed.
#[pyclass(frozen)]
struct Core {
    shared: Arc<Shared>,
    /// Returns whether the network has failed because of TLS.
    thread: Mutex<Option<JoinHandle<bool>>>,
}

#[pymethods]
impl Core {
    /// Starts to connect. The settings are JSON. The core owns the socket `waker` from here on.
    #[new]
    fn new(connection: &str, settings: &str, waker: Descriptor) -> PyResult<Self> {
        let waker = socket_of(waker);
        let connection: Connection = serde_json::from_str(connection).map_err(invalid)?;
        let settings: Settings = serde_json::from_str(settings).map_err(invalid)?;

        let client = connection.client().map_err(invalid)?;
        let timeout = connection.timeout();
        let config = settings.into_config(connection.urls, timeout, binding::unique(&client));
        let shared = Arc::new(Shared::new(config, waker));

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let driven = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("quorate-core".to_owned());
        let thread = thread.spawn(move || driven.drive(runtime, client))?;
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Gives the core a batch of commands. The caller has to `receive` the news that this causes.
    fn send(&self, messages: &str, data: &[u8]) -> PyResult<()> {
        self.shared.send(messages.as_bytes(), data).map_err(PyRuntimeError::new_err)
    }

    /// Takes the next batch of news.
    fn receive(&self) -> PyResult<Option<(String, Cow<'static, [u8]>)>> {
        let batch = self.shared.receive().map_err(PyRuntimeError::new_err)?;
        Ok(batch.map(|batch| (batch.messages, Cow::Owned(batch.data))))
    }

    /// Reports that the socket's byte has been read, and takes the connections' lines for the log.
    fn on_woken(&self) -> Vec<String> {
        self.shared.on_woken()
    }

    /// Ends the thread, which closes the connections. Returns whether TLS has failed.
    fn close(&self, python: Python<'_>) -> bool {
        self.shared.close();

        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        python.detach(|| thread.is_some_and(|thread| thread.join().unwrap_or(false)))
    }
}

fn invalid(error: impl std::error::Error + 'static) -> PyErr {
    PyValueError::new_err(error_chain(&error))
}

#[cfg(unix)]
type Descriptor = std::os::fd::RawFd;
#[cfg(windows)]
type Descriptor = std::os::windows::io::RawSocket;

/// The socket is only written to, which works alike for every family.
#[expect(unsafe_code, reason = "only Python has a pair of sockets on every system")]
fn socket_of(descriptor: Descriptor) -> TcpStream {
    // SAFETY: the only caller passes the result of `socket.detach()`, which is open and has no owner.
    #[cfg(unix)]
    return unsafe { std::os::fd::FromRawFd::from_raw_fd(descriptor) };
    #[cfg(windows)]
    return unsafe { std::os::windows::io::FromRawSocket::from_raw_socket(descriptor) };
}

#[pymodule]
fn _quorate_core(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Core>()
}
