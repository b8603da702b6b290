//! Command output: tables or JSON on standard output, notices and errors on standard error.
//!
//! Every string that passes through this module is escaped and stays on one line, so users' text
//! can neither forge a line nor control the terminal. Only [`raw`] writes bytes unchanged.

pub(crate) mod progress;
mod style;
mod table;
mod text;

use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::ValueEnum;
pub(crate) use quorate_types::text::redact;
use serde::Serialize;

pub(crate) use self::table::Table;
use self::text::escape_json;
pub(crate) use self::text::{escape, quote};

/// Whether the reader of standard output has gone, as `head` does after its last line.
static CLOSED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON document.
    Json,
    /// One JSON document per line, and one line per item.
    Jsonl,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Output {
    format: Format,
}

impl Output {
    pub(crate) const fn new(format: Format) -> Self {
        Self { format }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format != Format::Table
    }

    pub(crate) fn item<T: Serialize>(
        self,
        value: &T,
        table: impl FnOnce(&T) -> Table,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table => {
                let table = table(value);
                let lines = if *style::ON_OUTPUT { table.coloured_lines() } else { table.lines() };
                lines.iter().try_for_each(|text| write_line(text))
            }
            Format::Json => json(&serde_json::to_string_pretty(value)?),
            Format::Jsonl => json(&serde_json::to_string(value)?),
        }
    }

    /// Prints a list: `document` as JSON, or `items` as a table or as JSON lines.
    pub(crate) fn list<W: Serialize, T: Serialize>(
        self,
        document: &W,
        items: &[T],
        table: impl FnOnce(&[T]) -> Table,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table | Format::Json => self.item(document, |_document| table(items)),
            Format::Jsonl => items.iter().try_for_each(|item| json(&serde_json::to_string(item)?)),
        }
    }

    /// Prints one line. Both JSON formats use one document per line.
    pub(crate) fn emit<T: Serialize>(
        self,
        item: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        self.emit_lines(item, |item| vec![render(item)])
    }

    /// Like [`Self::emit`], for an item whose text takes several lines.
    pub(crate) fn emit_lines<T: Serialize>(
        self,
        item: &T,
        render: impl FnOnce(&T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table => self.info_lines(render(item)),
            Format::Json | Format::Jsonl => json(&serde_json::to_string(item)?),
        }
    }

    /// Prints one line of a stream that has no end and no outcome, such as a watch. Exits quietly
    /// once the reader has gone.
    pub(crate) fn follow<T: Serialize>(
        self,
        item: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        self.emit(item, render)?;
        if is_closed() {
            std::process::exit(0);
        }
        Ok(())
    }

    /// Prints a status line. With JSON output it goes to standard error.
    pub(crate) fn info(self, text: &str) -> anyhow::Result<()> {
        if self.is_json() {
            notice(text);
            return Ok(());
        }
        write_line(&escape(text))
    }

    pub(crate) fn info_lines(
        self,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> anyhow::Result<()> {
        lines.into_iter().try_for_each(|text| self.info(text.as_ref()))
    }

    /// Tells the user how to get the next page, unless the JSON document holds the cursor.
    pub(crate) fn more(self, cursor: Option<&str>) {
        if let Some(cursor) = cursor.filter(|_cursor| self.format != Format::Json) {
            notice(&format!("more: --cursor {}", quote(cursor)));
        }
    }
}

fn json(document: &str) -> anyhow::Result<()> {
    write_line(&escape_json(document))
}

fn write_line(escaped: &str) -> anyhow::Result<()> {
    raw(format!("{escaped}\n").as_bytes())
}

/// Writes a value that the user asked for, byte for byte.
///
/// Output is discarded once the reader has closed the pipe. The command then still runs to its
/// end, so its exit code reports its real outcome.
pub(crate) fn raw(bytes: &[u8]) -> anyhow::Result<()> {
    if is_closed() {
        return Ok(());
    }
    let write = || {
        let mut out = io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush())
    };
    match progress::suspend(write) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        result => Ok(result?),
    }
}

/// Standard output as a file. Unlike [`raw`], it reports that the reader has closed the pipe.
pub(crate) fn raw_file() -> io::Result<std::fs::File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

pub(crate) fn is_closed() -> bool {
    CLOSED.load(Ordering::Relaxed)
}

pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Ends a line that [`raw`] left open, so that a notice starts its own. Only a terminal gets the
/// line break: standard output may reach it through a pipe, whose bytes must not change.
pub(crate) fn end_line() -> anyhow::Result<()> {
    if is_terminal() {
        return raw(b"\n");
    }
    if io::stderr().is_terminal() {
        pass_on(b"\n");
    }
    Ok(())
}

/// Joins items for one cell: `1,3,5`.
pub(crate) fn comma_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Prints one line on standard error.
pub(crate) fn notice(text: &str) {
    let line = format!("{}\n", escape(&redact(text)));
    let line = if *style::ON_ERROR { style::paint_label(&line) } else { line };
    pass_on(line.as_bytes());
}

/// Writes to standard error byte for byte. Only a tool's own output is passed on unescaped.
pub(crate) fn pass_on(bytes: &[u8]) {
    // A closed standard error is not worth failing for.
    progress::suspend(|| io::stderr().write_all(bytes)).ok();
}

pub(crate) fn notices_have_colour() -> bool {
    *style::ON_ERROR
}

pub(crate) fn notice_lines(lines: impl IntoIterator<Item = impl AsRef<str>>) {
    lines.into_iter().for_each(|text| notice(text.as_ref()));
}

/// Reports input that is accepted but probably does not do what the user meant.
pub(crate) fn warn(text: impl AsRef<str>) {
    notice(&format!("warning: {}", text.as_ref()));
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    fn sources(dir: &Path) -> Vec<PathBuf> {
        let paths = dir.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path());
        paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn no_command_bypasses_the_output_layer() {
        let rules: [(&[&str], &[&str]); 4] = [
            (&["pass_on("], &["plugin/tools.rs"]),
            (&["print!(", "println!("], &[]),
            (
                &["io::stdout", "io::stderr", "stdout()", "stderr()"],
                &[
                    "logging.rs",
                    "plugin/tools.rs",
                    "plugin/check.rs",
                    "demo/view.rs",
                    "output/style.rs",
                ],
            ),
            (
                &[" raw(", "::raw("],
                &[
                    "commands/blob.rs",
                    "commands/session.rs",
                    "kv/mod.rs",
                    "manual.rs",
                    "call.rs",
                    "swarm.rs",
                    "gossip.rs",
                    "task/follow.rs",
                    "plugin/run.rs",
                ],
            ),
        ];
        let mut bypasses = Vec::new();
        let files = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
        for file in files.iter().filter(|file| !file.ends_with("src/output.rs")) {
            let text = std::fs::read_to_string(file).expect("a source file");
            for (calls, allowed) in rules {
                if !allowed.iter().any(|name| file.ends_with(name)) {
                    let found = calls.iter().filter(|call| text.contains(**call));
                    bypasses.extend(found.map(|call| format!("{}: {call}", file.display())));
                }
            }
        }
        assert!(files.len() > 50, "{files:?}");
        assert_eq!(bypasses, Vec::<String>::new());
    }
}
