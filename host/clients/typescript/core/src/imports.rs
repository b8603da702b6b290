//! The functions that JavaScript provides. Each copies its bytes, and none calls the module back.

#[link(wasm_import_module = "driver")]
unsafe extern "C" {
    pub(crate) safe fn connect(channel: f64, node: usize);
    pub(crate) safe fn post(channel: f64, node: usize, body: *const u8, length: usize);
    pub(crate) safe fn send(channel: f64, bytes: *const u8, length: usize);
    pub(crate) safe fn disconnect(channel: f64);

    pub(crate) safe fn fetch(transfer: f64, digest: *const u8, length: usize);
    pub(crate) safe fn store(transfer: f64, blob: *const u8, length: usize, busy_ms_max: f64);
    pub(crate) safe fn cancel(transfer: f64);

    pub(crate) safe fn news(
        messages: *const u8,
        messages_length: usize,
        data: *const u8,
        data_length: usize,
    );

    /// Throws.
    safe fn crash(message: *const u8, length: usize) -> !;
}

/// Ends the instance.
pub(crate) fn fail(message: &str) -> ! {
    crash(message.as_ptr(), message.len())
}
