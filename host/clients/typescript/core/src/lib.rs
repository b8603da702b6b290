//! The worker core as a WebAssembly module with a plain C interface. Its caller is
//! `src/core/module.ts` of the npm package.
//!
//! The caller copies an input's bytes to the address that [`reserve`] returns, and then calls the
//! export for that input. [`poll`] calls an import for each thing that the caller has to do.
//!
//! Times, channels and transfers are `f64`, which JavaScript passes without a `BigInt`. A time is in
//! microseconds since the Unix epoch. An instance holds one worker, and is unusable after a panic.

mod driver;
mod imports;

use std::cell::RefCell;

use quorate_types::Time;
use quorate_worker::ChannelId;

use self::driver::Driver;

thread_local! {
    static INPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static DRIVER: RefCell<Option<Driver>> = const { RefCell::new(None) };
}

/// Passes the reserved bytes to the driver.
fn drive<T>(action: impl FnOnce(&mut Driver, Vec<u8>) -> T) -> T {
    DRIVER.with_borrow_mut(|driver| {
        let Some(driver) = driver else { imports::fail("the core has not been started") };
        action(driver, INPUT.take())
    })
}

/// Returns the address for the bytes of the next input.
#[unsafe(no_mangle)]
pub extern "C" fn reserve(length: usize) -> *mut u8 {
    INPUT.with_borrow_mut(|input| {
        *input = vec![0; length];
        input.as_mut_ptr()
    })
}

/// Creates the worker. The input is its setup, as JSON.
#[unsafe(no_mangle)]
pub extern "C" fn start(now: f64) {
    std::panic::set_hook(Box::new(|panic| imports::fail(&panic.to_string())));
    DRIVER.set(Some(Driver::new(Time(now as u64), &INPUT.take())));
}

/// The input is the messages of a batch of commands, and then its data.
#[unsafe(no_mangle)]
pub extern "C" fn on_batch(now: f64, messages_length: usize) {
    drive(|driver, input| {
        let (messages, data) = input.split_at(messages_length);
        driver.on_batch(Time(now as u64), messages, data);
    });
}

/// The input is the next bytes of a channel.
#[unsafe(no_mangle)]
pub extern "C" fn on_data(now: f64, channel: f64) {
    drive(|driver, data| {
        driver.worker().on_data(Time(now as u64), ChannelId(channel as u64), &data);
    });
}

/// The channel's last write has left.
#[unsafe(no_mangle)]
pub extern "C" fn on_written(channel: f64) {
    drive(|driver, _empty| driver.worker().on_written(ChannelId(channel as u64)));
}

/// The input is the channel's fault as JSON, or empty after an orderly end.
#[unsafe(no_mangle)]
pub extern "C" fn on_closed(now: f64, channel: f64) {
    drive(|driver, fault| driver.on_closed(Time(now as u64), ChannelId(channel as u64), &fault));
}

/// The input is the downloaded blob.
#[unsafe(no_mangle)]
pub extern "C" fn on_fetched(now: f64, transfer: f64) {
    drive(|driver, blob| driver.on_fetched(Time(now as u64), transfer as u64, blob));
}

/// The input is the SHA-256 of the uploaded blob, in hexadecimal.
#[unsafe(no_mangle)]
pub extern "C" fn on_stored(now: f64, transfer: f64) {
    drive(|driver, digest| driver.on_stored(Time(now as u64), transfer as u64, &digest));
}

/// The input is the transfer's fault, as JSON.
#[unsafe(no_mangle)]
pub extern "C" fn on_transfer_failed(now: f64, transfer: f64) {
    drive(|driver, fault| driver.on_transfer_failed(Time(now as u64), transfer as u64, &fault));
}

/// Calls the imports for all that is due. Returns the time of the next poll, which is infinite once
/// the worker has exited.
#[unsafe(no_mangle)]
pub extern "C" fn poll(now: f64) -> f64 {
    drive(|driver, _empty| driver.poll(Time(now as u64)).map_or(f64::INFINITY, |at| at.0 as f64))
}
