//! The parser of scripts. `tests/fixtures/surface/README.md` specifies the format.

/// An unindented line of a script, with the indented lines that follow it.
pub(super) struct Step<'a> {
    pub(super) line_number: usize,
    pub(super) text: &'a str,
    options: Vec<(&'a str, &'a str)>,
}

const OPTIONS: [&str; 10] =
    ["background", "env", "expect", "header", "ignore", "output", "save", "stream", "until", "url"];

impl<'a> Step<'a> {
    /// The arguments of each option with this name.
    pub(super) fn options(&self, name: &str) -> Vec<&'a str> {
        let named = self.options.iter().filter(|(option, _)| *option == name);
        named.map(|(_, argument)| *argument).collect()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !self.options(name).is_empty()
    }
}

pub(super) fn parse(script: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (line_number, line) in (1..).zip(script.lines()) {
        let text = line.trim();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        if line.starts_with(' ') {
            let option = first_word(text);
            assert!(OPTIONS.contains(&option.0), "line {line_number}: unknown option: {text}");
            steps.last_mut().expect("an option follows a step").options.push(option);
        } else {
            steps.push(Step { line_number, text, options: Vec::new() });
        }
    }
    steps
}

/// Splits off the first word.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// Splits a command line at spaces. Text in single quotes is one argument.
pub(super) fn arguments(line: &str) -> Vec<&str> {
    let mut arguments = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 1 {
            arguments.push(part);
        } else {
            arguments.extend(part.split_whitespace());
        }
    }
    arguments
}
