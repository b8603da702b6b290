//! `quorate completion` and `quorate man`, which are generated from the commands' definitions.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::args::Cli;
use crate::output::{Output, Table, raw};

pub(crate) fn completion(shell: Shell) -> anyhow::Result<()> {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
    raw(&script)
}

pub(crate) fn man(dir: &Path, output: Output) -> anyhow::Result<()> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    std::fs::create_dir_all(dir)
        .and_then(|()| write_pages(&root, dir))
        .with_context(|| format!("cannot write the man pages to {}", dir.display()))?;
    output.item(&serde_json::json!({ "dir": dir.to_string_lossy() }), |_written| {
        let mut table = Table::fields();
        table.note(format!("wrote the man pages to {}", dir.display()));
        table
    })
}

/// Writes the page of `command`, and those of its subcommands.
fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    // roff would skip a date that is not quoted, and read the next field as the date.
    let page = Man::new(command.clone())
        .date("\"\"")
        .source(concat!("Quorate ", env!("CARGO_PKG_VERSION")))
        .manual("Quorate Manual");
    let mut text = Vec::new();
    page.render(&mut text)?;
    // Every command's help ends with examples, whose lines must not be joined.
    let text = String::from_utf8_lossy(&text)
        .replace("\nExamples:\n", "\n")
        .replace("\nExample:\n", "\n")
        .replace("\n.SH EXTRA\n", "\n.SH EXAMPLES\n.nf\n");
    std::fs::write(dir.join(page.get_filename()), text)?;
    let mut visible = command.get_subcommands().filter(|child| !child.is_hide_set());
    visible.try_for_each(|child| write_pages(child, dir))
}
