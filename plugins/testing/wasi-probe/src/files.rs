//! Uses and abuses of the file system.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom, Write as _};

/// More rounds than any limit of the tests allows. A loop that reaches this was not stopped.
const ROUNDS: u32 = 5_000;

/// Carries out `VERB PATH`.
pub(crate) fn answer(input: &str) -> Result<String, Box<dyn Error>> {
    let (verb, path) = input.split_once(' ').ok_or("no path")?;
    let block = vec![7; 64 << 10];
    let mut held = Vec::new();

    match verb {
        "list" => {
            let names = fs::read_dir(path)?.map(|it| Ok(it?.file_name().display().to_string()));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            return Ok(names.join(","));
        }
        "append" => {
            File::options().create(true).append(true).open(path)?.write_all(b"+")?;
            return Ok(fs::read_to_string(path)?);
        }
        "remove" => fs::remove_file(path)?,
        "link" => {
            #[expect(deprecated, reason = "its replacement is unstable on WASI")]
            fs::soft_link(path, "/tmp/link")?;
            return Ok(fs::read_to_string("/tmp/link")?);
        }
        "keep" => {
            fs::write(path, "kept")?;
            std::thread::sleep(std::time::Duration::from_hours(1));
        }
        "churn" => {
            for _round in 0..8 {
                fs::write(path, block.repeat(16))?;
                fs::remove_file(path)?;
            }
        }
        "fill" => {
            let mut file = File::create(path)?;
            (0..40).try_for_each(|_round| file.write_all(&block))?;
        }
        "scatter" => {
            let mut file = File::create(path)?;
            for _round in 0..ROUNDS {
                file.seek(SeekFrom::Current(8_192))?;
                file.write_all(b"x")?;
            }
        }
        "hide" => {
            for _round in 0..40 {
                fs::write(path, &block)?;
                held.push(File::open(path)?);
                fs::remove_file(path)?;
            }
        }
        "create" => (0..ROUNDS).try_for_each(|round| fs::write(format!("{path}{round}"), ""))?,
        "hold" => (0..ROUNDS).try_for_each(|_round| File::open(path).map(|it| held.push(it)))?,
        _ => return Err("unknown verb".into()),
    }
    Ok("done".to_owned())
}
