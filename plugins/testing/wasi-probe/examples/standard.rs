//! A command that uses `wasi:config`, `wasi:logging` and both drafts of `wasi:keyvalue`.

#![allow(missing_docs, reason = "the bindings are generated")]

use std::fmt::Debug;

wit_bindgen::generate!({ path: "standard.wit", generate_all });

use wasi::keyvalue0_2_0_draft as first;
use wasi::keyvalue0_2_0_draft2 as second;
use wasi::logging::logging::{Level, log};

fn text<T, E: Debug>(result: Result<T, E>) -> Result<T, String> {
    result.map_err(|error| format!("{error:?}"))
}

fn main() -> Result<(), String> {
    log(Level::Critical, "probe", "started");
    println!("{:?}", ["MODEL", "ABSENT"].map(|name| wasi::config::store::get(name).ok().flatten()));

    let named = text(first::store::open("cart"))?;
    let all = text(second::store::open("default"))?;
    let keys = ["a".to_owned(), "cart/a".to_owned()];
    text(named.set("a", b"7"))?;
    println!("{:?}", text(first::batch::get_many(&named, &keys))?);
    println!("{:?}", text(second::batch::get_many(&all, &keys))?);

    let stale = text(second::atomics::Cas::new(&all, "cart/a"))?;
    println!("{}", text(first::atomics::increment(&named, "a", 2))?);
    let Err(second::atomics::CasError::CasFailed(fresh)) = second::atomics::swap(stale, b"0")
    else {
        return Err("a stale swap did not fail".to_owned());
    };
    println!("{:?}", text(fresh.current())?);
    text(second::atomics::swap(fresh, b"1"))?;
    println!("{}", text(second::atomics::increment(&all, "cart/a", -3))?);

    // Deleting each page must not make the next one skip keys.
    let entries: Vec<_> = (0..1_500).map(|number| (number.to_string(), Vec::new())).collect();
    text(first::batch::set_many(&named, &entries))?;
    let page = text(all.list_keys(None))?;
    println!("{}", text(all.list_keys(page.cursor.as_deref()))?.keys.len());
    let page = text(named.list_keys(None))?;
    text(first::batch::delete_many(&named, &page.keys))?;
    let page = text(named.list_keys(page.cursor))?;
    println!("{} {:?}", page.keys.len(), page.cursor);

    text(named.delete("a"))?;
    println!("{:?} {}", text(named.get("a"))?, text(named.exists("999"))?);
    Ok(())
}
