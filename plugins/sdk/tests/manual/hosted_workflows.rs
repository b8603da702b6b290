//! The examples of `docs/guides/hosted-workflows.md`.

use crate::template::quorate::actions::locks;
use crate::template::quorate::common::types::Fault;
use crate::template::quorate::replay::replay;
use crate::template::quorate::session::session;
use crate::template::quorate::workflow::journal::{self, Outcome};

fn pay(name: &str) -> Result<(), Fault> {
    Ok(())
}

fn locking_in_a_step() -> Result<(), Fault> {
    if journal::begin_step("withdraw")?.is_none() {
        let lock = locks::acquire("accounts/ann", 5_000)?.ok_or(Fault::Unavailable(1_000))?;
        println!("withdrawing with token {}", lock.token());
        lock.release()?;
        journal::end_step("withdraw", &Outcome::Succeeded(Vec::new()))?;
    }
    Ok(())
}

fn racing_waits() -> Result<(), Fault> {
    journal::spawn("ship", "ship", b"book", None)?;
    replay::start_signal("abort", None)?;
    replay::start_sleep("deadline", 60_000)?;

    let names = ["ship", "abort", "deadline"].map(str::to_owned);
    let winner = journal::first(&names)?.name;
    Ok(())
}

fn guarding_a_change() -> Result<(), Fault> {
    pay("charge")?;
    if replay::patched("insurance")? {
        pay("insure")?;
    }
    Ok(())
}

fn recording_a_failure() -> Result<(), Fault> {
    journal::end_step("charge", &Outcome::Failed("card declined".into()))?;
    Ok(())
}

fn emitting_in_a_step() -> Result<(), Fault> {
    if journal::begin_step("model")?.is_none() {
        session::emit(br#""Hello""#)?;
        journal::end_step("model", &Outcome::Succeeded(b"Hello".to_vec()))?;
    }
    Ok(())
}
