//! Ordinary Rust for tests, which does what the first word of its input says.

mod files;
#[cfg(not(target_env = "p1"))]
pub mod http;

use std::error::Error;
use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Carries out `input`. Anything unknown is returned in upper case.
pub fn answer(input: &str) -> Result<String, Box<dyn Error>> {
    let (verb, rest) = input.split_once(' ').unwrap_or((input, ""));
    Ok(match verb {
        "env" => std::env::var(rest).unwrap_or_else(|_unset| "unset".to_owned()),
        "now" => SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().to_string(),
        "hash" => RandomState::new().hash_one(0).to_string(),
        #[cfg(not(target_env = "p1"))]
        "random" => wasip2::random::random::get_random_u64().to_string(),
        #[cfg(not(target_env = "p1"))]
        "post" => http::read(&http::post(rest)?.consume().map_err(|()| "no body")?)?,
        #[cfg(not(target_env = "p1"))]
        "forget" => std::mem::ManuallyDrop::new(http::post(rest)?).status().to_string(),
        #[cfg(not(target_env = "p1"))]
        "relay" => http::relay(rest, &wasip2::cli::stdout::get_stdout()).map(|()| String::new())?,
        #[cfg(not(target_env = "p1"))]
        "upload" => http::upload_and_trap(rest)?,
        #[cfg(not(target_env = "p1"))]
        "upload-slowly" => http::upload_slowly(rest)?,
        #[cfg(not(target_env = "p1"))]
        "upload-twice" => http::upload_twice(rest)?,
        #[cfg(not(target_env = "p1"))]
        "subscribe" => {
            let stdin = std::mem::ManuallyDrop::new(wasip2::cli::stdin::get_stdin());
            let kept = std::mem::ManuallyDrop::new(stdin.subscribe());
            (0..rest.parse()?).for_each(|_round: u32| std::mem::forget(stdin.subscribe()));
            drop(stdin.subscribe());
            kept.ready().to_string()
        }
        "args" => std::env::args().collect::<Vec<_>>().join("|"),
        "file" => files::answer(rest)?,
        "allocate" => black_box(vec![0_u8; rest.parse::<usize>()? << 20]).len().to_string(),
        "sleep" => {
            std::thread::sleep(Duration::from_millis(rest.parse()?));
            "awake".to_owned()
        }
        "print" => {
            println!("out {rest}");
            eprint!("err {rest}");
            String::new()
        }
        "leak" => {
            let value = std::env::var(rest)?;
            eprintln!("the value is {value}");
            panic!("cannot use {value}");
        }
        "panic" => panic!("{rest}"),
        "exit" => std::process::exit(rest.parse()?),
        "open" => std::fs::read_to_string(rest)?,
        "connect" => format!("{:?}", std::net::TcpStream::connect(rest)?),
        "repeat" => "x".repeat(rest.parse()?),
        "flood" => {
            let line = "x".repeat(1 << 16);
            (0..rest.parse::<u32>()?).for_each(|_line| println!("{line}"));
            String::new()
        }
        "grow" => loop {
            std::mem::forget(black_box(Vec::<u8>::with_capacity(8 << 20)));
        },
        _ => input.to_ascii_uppercase(),
    })
}
