//! Reads commands and code from the pages of the manual.

use std::collections::VecDeque;

/// The pages about a running cluster, read as one.
pub(crate) const OPERATIONS: Page = Page(concat!(
    include_str!("../../../docs/operate/config-files.md"),
    include_str!("../../../docs/operate/members.md"),
    include_str!("../../../docs/operate/upgrades.md"),
    include_str!("../../../docs/operate/backup.md"),
    include_str!("../../../docs/operate/recovery.md"),
    include_str!("../../../docs/operate/monitoring.md"),
));
pub(crate) const DEPLOYMENT: Page = Page(include_str!("../../../docs/operate/deployment.md"));
pub(crate) const WORKERS: Page = Page(include_str!("../../../docs/operate/workers.md"));

/// The first block of code in this language that contains `fragment`.
#[track_caller]
pub(crate) fn code_block<'a>(page: &'a str, language: &str, fragment: &str) -> &'a str {
    let blocks = page.split("```").skip(1).step_by(2);
    let mut sources = blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    let found = sources.find(|source| source.contains(fragment));
    found.unwrap_or_else(|| panic!("the page has no {language} block with `{fragment}`"))
}

/// The text of a page.
#[derive(Clone, Copy)]
pub(crate) struct Page(&'static str);

/// The text from one heading to the next.
#[derive(Default)]
struct Section {
    heading: &'static str,
    prose: String,
    /// The lines of the shell blocks, joined where they continue.
    commands: VecDeque<String>,
    toml: String,
}

impl Page {
    fn sections(self) -> Vec<Section> {
        let (mut sections, mut language) = (Vec::<Section>::new(), None);
        let mut continues = false;
        for line in self.0.lines().map(str::trim) {
            if language.is_none() && line.starts_with('#') {
                let heading = line.trim_start_matches(['#', ' ']);
                sections.push(Section { heading, ..Section::default() });
                continue;
            }
            let section = sections.last_mut().expect("a page starts with a heading");
            match (language, line.strip_prefix("```")) {
                (None, Some(opened)) => language = Some(opened),
                (Some(_), Some(_)) => language = None,
                (None, None) => section.prose += &format!("{line} "),
                (Some("toml"), None) => section.toml += &format!("{line}\n"),
                (Some("sh"), None) => {
                    let start = if continues { section.commands.pop_back() } else { None };
                    let code = line.split(" #").next().unwrap_or_default().trim_end();
                    continues = code.ends_with('\\');
                    let command = start.unwrap_or_default() + code.trim_end_matches('\\');
                    section.commands.push_back(command);
                }
                (Some(_other), None) => {}
            }
        }
        sections
    }

    pub(super) fn headings_with_commands(self) -> impl Iterator<Item = &'static str> {
        let sections = self.sections().into_iter();
        sections.filter(|section| !section.commands.is_empty()).map(|section| section.heading)
    }

    pub(crate) fn steps(self, heading: &str) -> Steps {
        let section = self.sections().into_iter().find(|section| section.heading == heading);
        Steps(section.unwrap_or_else(|| panic!("the page has no heading `{heading}`")))
    }
}

/// The commands of one section. Dropping it fails the test if one of a shell block was left out.
pub(crate) struct Steps(Section);

impl Steps {
    /// Takes the next command of the section's shell blocks, which must contain `fragment`.
    #[track_caller]
    pub(crate) fn take(&mut self, fragment: &str) -> String {
        let command = self.0.commands.pop_front().unwrap_or_default();
        let heading = self.0.heading;
        assert!(command.contains(fragment), "`{heading}` has `{command}`, not `{fragment}`");
        command
    }

    /// Passes over the next command, which no test can run.
    #[track_caller]
    pub(crate) fn skip(&mut self, fragment: &str, _reason: &str) {
        self.take(fragment);
    }

    /// The first command in the section's sentences and tables that contains `fragment`.
    #[track_caller]
    pub(crate) fn inline(&self, fragment: &str) -> String {
        let mut spans = self.0.prose.split('`').skip(1).step_by(2);
        let found = spans.find(|span| span.contains("quorate ") && span.contains(fragment));
        found.unwrap_or_else(|| panic!("`{}` has no `{fragment}`", self.0.heading)).to_owned()
    }

    pub(crate) fn toml(&self) -> &str {
        &self.0.toml
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        let Section { heading, commands, .. } = &self.0;
        assert!(commands.is_empty() || std::thread::panicking(), "`{heading}` has {commands:?}");
    }
}
