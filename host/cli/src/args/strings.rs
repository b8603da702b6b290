//! The types of arguments that hold text. No argument is a bare `String`: its type decides which
//! mistakes get a warning, so a new flag needs no check of its own.
//!
//! Text is always used as it is written. A warning changes neither the value nor the exit code.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quorate_types::http::label_warning;
use quorate_types::member::parse_label;
use quorate_types::queue::LabelFilter;
use quorate_types::routing::check_agent_labels;
use serde::Serialize;

use crate::exit::{Exit, fatal};

macro_rules! string_types {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Serialize)]
        #[serde(transparent)]
        pub(crate) struct $name(String);

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text)
            }
        }

        impl From<&$name> for String {
            fn from(text: &$name) -> Self {
                text.0.clone()
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    )*};
}

string_types! {
    /// One name that is compared exactly, such as that of a queue, a capability or a namespace.
    Name;
    /// A name in which `*` is a wildcard.
    Pattern;
    /// A key, a prefix or a display name, in which commas and inner spaces are ordinary.
    Key;
    /// An environment variable, as `NAME=VALUE`. The command checks the form, because clap's error
    /// would print the value.
    Setting;
    /// A file or a name, parsed by [`super::value::path_or_name`].
    PathOrName;
    /// Free text, or text whose grammar the command or the node checks. It gets no warnings.
    Text;
}

/// A secret, or a secret's name, to which a user may add `=VALUE`. It is never printed.
#[derive(Clone)]
pub(crate) struct Sensitive(String);

impl From<String> for Sensitive {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Sensitive {
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Sensitive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(super::redaction::HIDDEN)
    }
}

/// A label, written `NAME=VALUE`.
#[derive(Clone, Debug)]
pub(crate) struct Label {
    pub(crate) name: String,
    pub(crate) value: String,
}

impl Label {
    pub(super) fn of_task(text: &str) -> Result<Self, String> {
        let pair = text.split_once('=').filter(|(name, _value)| !name.is_empty());
        let (name, value) = pair.ok_or("expected NAME=VALUE")?;
        Ok(Self { name: name.to_owned(), value: value.to_owned() })
    }

    /// An agent's label has the form of a node's, with a longer value.
    pub(super) fn of_agent(text: &str) -> Result<Self, String> {
        let Some((name, value)) = text.split_once('=') else { return Self::of_node(text) };
        let label = Self { name: name.to_owned(), value: value.to_owned() };

        let alone = BTreeMap::from([(label.name.clone(), label.value.clone())]);
        check_agent_labels(&alone).map_err(|error| error.to_string())?;
        Ok(label)
    }

    /// A node's label has fewer valid characters than a task's.
    pub(super) fn of_node(text: &str) -> Result<Self, String> {
        parse_label(text).map(|(name, value)| Self { name, value })
    }
}

/// Collects labels. Fails if a name has two values.
pub(crate) fn label_map(labels: &[Label]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    for Label { name, value } in labels {
        if map.insert(name.clone(), value.clone()).is_some_and(|other| other != *value) {
            let message = format!("label `{name}` is given twice");
            return Err(fatal(Exit::Usage, message, "remove one of its values"));
        }
    }
    Ok(map)
}

/// Parses a name that has rules of its own.
pub(super) fn checked(
    check: fn(&str) -> Result<String, String>,
) -> impl TypedValueParser<Value = Name> {
    move |text: &str| check(text).map(Name)
}

pub(crate) fn to_strings<T: AsRef<str>>(values: &[T]) -> Vec<String> {
    values.iter().map(|value| value.as_ref().to_owned()).collect()
}

/// The values of `--tcp`, as deployments and config files hold them.
pub(crate) fn tcp_strings(rules: &[quorate_node::TcpRule]) -> Vec<String> {
    rules.iter().map(ToString::to_string).collect()
}

/// Syntax of a shell or another tool, which here becomes part of the text.
#[derive(Clone, Copy)]
enum Mistake {
    Comma,
    Semicolon,
    Padding,
    Invisible,
    Quote,
    Bracket,
    Space,
    Wildcard,
    SecondPair,
}

impl Mistake {
    fn is_in(self, text: &str) -> bool {
        match self {
            Self::Comma => text.contains(','),
            Self::Semicolon => text.contains(';'),
            Self::Padding => text.trim() != text,
            Self::Invisible => text.contains(is_invisible),
            Self::Quote => text.starts_with(['"', '\'']),
            Self::Bracket => text.starts_with('['),
            Self::Space => text.contains(char::is_whitespace),
            Self::Wildcard => text.contains('*'),
            Self::SecondPair => text.split([',', ';', ' ']).skip(1).any(starts_pair),
        }
    }

    const fn cause(self) -> &'static str {
        match self {
            Self::Comma => "contains a comma, so it is one name and not a list",
            Self::Semicolon => "contains a semicolon, so it is one name and not a list",
            Self::Padding => "has leading or trailing whitespace, which is part of it",
            Self::Invisible => "contains an invisible character, which is part of it",
            Self::Quote => "starts with a quote, which is part of it",
            Self::Bracket => "starts with a bracket, which is part of it",
            Self::Space => "contains a space, so it is one name and not a list",
            Self::Wildcard => "contains `*`, which is an ordinary character and not a wildcard",
            Self::SecondPair => {
                "contains another NAME=VALUE, which is part of it; repeat the flag for each pair"
            }
        }
    }
}

// The mistakes of each type. Only the first that matches is reported.
const IN_NAME: &[Mistake] = &[
    Mistake::Comma,
    Mistake::Semicolon,
    Mistake::Padding,
    Mistake::Invisible,
    Mistake::Quote,
    Mistake::Bracket,
    Mistake::Space,
    Mistake::Wildcard,
];
// A host may be an IPv6 address in brackets.
const IN_PATTERN: &[Mistake] = &[
    Mistake::Comma,
    Mistake::Semicolon,
    Mistake::Padding,
    Mistake::Invisible,
    Mistake::Quote,
    Mistake::Space,
];
const IN_KEY: &[Mistake] = &[Mistake::Padding, Mistake::Invisible, Mistake::Wildcard];
const IN_LABEL: &[Mistake] = &[Mistake::Invisible, Mistake::SecondPair, Mistake::Wildcard];
// A variable's value may well be a list or a pattern, which the agent reads.
const IN_SETTING: &[Mistake] = &[Mistake::SecondPair, Mistake::Padding];

fn is_invisible(c: char) -> bool {
    c.is_control() || matches!(c, '\u{a0}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn starts_pair(text: &str) -> bool {
    let Some((name, _value)) = text.split_once('=') else { return false };
    name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn first_cause(mistakes: &[Mistake], text: &str) -> Option<&'static str> {
    mistakes.iter().find(|mistake| mistake.is_in(text)).map(|mistake| mistake.cause())
}

/// The warnings about the arguments of `command`, and of the subcommands that `matches` selects.
pub(super) fn warnings(command: &Command, matches: &ArgMatches) -> Vec<String> {
    let mut found = Vec::new();
    if let Some((name, inner)) = matches.subcommand()
        && let Some(child) = command.find_subcommand(name)
    {
        found = warnings(child, inner);
    }

    for warning in command.get_arguments().flat_map(|arg| warnings_of(command, arg, matches)) {
        // A global flag has its value at every level.
        if !found.contains(&warning) {
            found.push(warning);
        }
    }
    found
}

fn warnings_of(command: &Command, arg: &Arg, matches: &ArgMatches) -> Vec<String> {
    let subject = subject(arg, matches);
    let check = |mistakes: &[Mistake], text: &str| {
        first_cause(mistakes, text).map(|cause| format!("{subject} {text:?} {cause}"))
    };
    let check_label = |text: String| label_warning(&text).or_else(|| check(IN_LABEL, &text));
    // Users put credentials into variables, so the value is not shown.
    let check_setting = |text: &str| {
        let (name, value) = text.split_once('=')?;
        first_cause(IN_SETTING, value).map(|cause| format!("the value of {subject} {name} {cause}"))
    };

    let mut found = Vec::new();
    found.extend(values::<Name>(arg, matches).iter().filter_map(|it| check(IN_NAME, &it.0)));
    found.extend(values::<Pattern>(arg, matches).iter().filter_map(|it| check(IN_PATTERN, &it.0)));
    found.extend(values::<Key>(arg, matches).iter().filter_map(|it| check(IN_KEY, &it.0)));
    found.extend(values::<Setting>(arg, matches).iter().filter_map(|it| check_setting(&it.0)));
    let is_of_agent =
        ["proxy", "deploy"].contains(&command.get_name()) && arg.get_long() == Some("label");
    for Label { name, value } in values::<Label>(arg, matches) {
        // An agent's label may list values, as `model=a,b` does.
        let is_list = is_of_agent && !value.contains('=');
        let items = if is_list { value.split(',').collect() } else { vec![value.as_str()] };
        found.extend(items.into_iter().filter_map(|item| check_label(format!("{name}={item}"))));
    }
    for filter in values::<LabelFilter>(arg, matches) {
        found.extend(check_label(filter.to_string()));
    }
    found
}

/// The argument's values, or none if they have another type.
fn values<T: Any + Clone + Send + Sync>(arg: &Arg, matches: &ArgMatches) -> Vec<T> {
    match matches.try_get_many::<T>(arg.get_id().as_str()) {
        Ok(Some(values)) => values.cloned().collect(),
        Ok(None) | Err(_) => Vec::new(),
    }
}

/// The flag or the variable in which the user wrote a value.
fn subject(arg: &Arg, matches: &ArgMatches) -> String {
    let id = arg.get_id().as_str();
    let is_variable = matches.value_source(id) == Some(ValueSource::EnvVariable);
    match (arg.get_env(), arg.get_long()) {
        (Some(variable), _) if is_variable => variable.to_string_lossy().into_owned(),
        (_, Some(flag)) => format!("--{flag}"),
        (_, None) => "the argument".to_owned(),
    }
}
