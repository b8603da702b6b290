//! The examples of `docs/guides/hosted-workflows.md`.

use crate::template::quorate::actions::locks;
use crate::template::quorate::common::types::Fault;
use crate::template::quorate::replay::replay;
use crate::template::quorate::session::session;
use crate::template::quorate::workflow::journal::{self, Outcome};

fn pay(name: &str) -> Result<(), Fault> {
    Ok(())
}

fn spawning_children() -> Result<(), Fault> {
    journal::spawn("ship/0", "ship", b"book", None)?;
    journal::spawn("ship/1", "ship", b"pen", None)?;
    let outcomes = journal::all(&["ship/0".to_owned(), "ship/1".to_owned()])?;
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

fn waiting() -> Result<(), Fault> {
    let approval = journal::signal("approval", Some(86_400_000))?;
    journal::sleep("cool-off", 100)?;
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

fn clearing_state() -> Result<(), Fault> {
    for key in session::keys()? {
        session::delete(&key)?;
    }
    Ok(())
}

fn emitting_in_a_step() -> Result<(), Fault> {
    if journal::begin_step("model")?.is_none() {
        session::emit(br#""Hello""#)?;
        journal::end_step("model", &Outcome::Succeeded(b"Hello".to_vec()))?;
    }
    Ok(())
}

fn sending_later() -> Result<(), quorate_sdk::Fault> {
    use quorate_sdk::session::{self, SendOptions};

    let options = SendOptions { delay_ms: Some(60_000), ..Default::default() };
    session::send("remind", "count", "ann", b"1", Some(&options))?;
    Ok(())
}
