//! Every argument has a type that says what it holds, and gets that type's checks.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Debug;

use clap::{Arg, ArgAction, ArgMatches};
use quorate_node::Grant;
use quorate_sim::{Bug, Profile};
use quorate_types::access::Role;
use quorate_types::member::NodeRole;
use quorate_types::policy_slot::OnError;
use quorate_types::queue::LabelFilter;
use quorate_types::rotation::Phase;
use quorate_types::schedule::Overlap;

use super::{arguments, has_type, read, value_of};
use crate::args::cluster::{ClusterCommand, ClusterSecretCommand};
use crate::args::policy::Slot;
use crate::args::quota::QuotaFlag;
use crate::args::redaction::{HIDDEN, SECRET_COMMAND};
use crate::args::run::Chaos;
use crate::args::schedule::ScheduleCommand;
use crate::args::sim::{ScenarioArg, SimSlot};
use crate::args::strings::{self, Key, Label, Name, Pattern, Sensitive, Setting, Text};
use crate::args::task::TaskStateArg;
use crate::args::value::Choice;
use crate::args::{Cli, Command};
use crate::output::Format;
use crate::plugin::project::{Lang, World};
use crate::plugin::runner::Runner;

/// An argument with one of these words in its id or its value's name holds a name.
const NAME_WORDS: [&str; 14] = [
    "name",
    "names",
    "namespace",
    "queue",
    "queues",
    "capability",
    "capabilities",
    "label",
    "labels",
    "key",
    "agent",
    "agents",
    "swarm",
    "topic",
];

/// The lists of [`Text`]. A command's words are free, and another parser checks the other items.
const TEXT_LISTS: [&str; 11] = [
    "quorate url",
    "quorate agent deploy args",
    "quorate plugin run args",
    "quorate lock command",
    "quorate elect command",
    "quorate node start labels",
    "quorate node start seeds",
    "quorate bft slot signatures",
    "quorate bft member admit signatures",
    "quorate bft member evict signatures",
    "quorate bft member replace signatures",
];

#[test]
fn every_argument_has_a_type_that_says_what_it_holds() {
    for (path, arg) in arguments() {
        let place = format!("{} {}", path.join(" "), arg.get_id());
        let is_bare = has_type::<String>(&arg)
            || has_type::<OsString>(&arg)
            || has_type::<(String, String)>(&arg);
        assert!(!is_bare, "{place} needs an enum, or a type of `args::strings`");

        if has_type::<Text>(&arg) {
            check_free_text(&place, &arg);
        }
        if has_type::<Sensitive>(&arg) && arg.is_positional() {
            let is_covered = path.iter().any(|word| word == SECRET_COMMAND);
            assert!(is_covered, "{place} is unknown to `args::redaction`");
        }
        if arg.get_possible_values().is_empty() {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            assert!(!lists_alternatives(&help), "{place} has a closed set, so it needs an enum");
        } else {
            check_closed_set(&place, &arg);
        }
        check_warnings(&place, &arg);
    }
}

fn check_free_text(place: &str, arg: &Arg) {
    if TEXT_LISTS.contains(&place) {
        return;
    }

    let value_names = arg.get_value_names().into_iter().flatten().map(|name| name.as_str());
    let names = value_names.chain([arg.get_id().as_str()]).collect::<Vec<_>>().join(" ");
    let names = names.to_lowercase();
    let is_name = names.split(|c: char| !c.is_alphabetic()).any(|word| NAME_WORDS.contains(&word));
    assert!(!is_name, "{place} holds a name or a pair, so it is not free text");
    assert!(!matches!(arg.get_action(), ArgAction::Append), "{place} is a list of names or pairs");
}

/// Whether help text has "`a` or `b`", or ": a, b or c".
fn lists_alternatives(help: &str) -> bool {
    let is_word = |text: &str| {
        let word = text.trim().trim_matches('`');
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let is_list = |text: &str| {
        text.contains(" or ") && text.split(" or ").flat_map(|part| part.split(',')).all(is_word)
    };

    let mut clauses = help.split('.').filter_map(|sentence| sentence.rsplit_once(':'));
    help.contains("` or `") || clauses.any(|(_subject, rest)| is_list(rest))
}

#[test]
fn help_that_lists_alternatives_is_recognised() {
    for help in ["Either `lan` or `wan`", "Mode: fast, safe or dry-run. The default is safe"] {
        assert!(lists_alternatives(help), "{help}");
    }
    for help in ["Number of nodes: 3, 5 or 7", "Policy: a file or a name"] {
        assert!(!lists_alternatives(help), "{help}");
    }
}

/// Prints the parsed value, if it has the type `T`.
fn debug<T: Debug + Clone + Send + Sync + 'static>(matches: &ArgMatches) -> Option<String> {
    matches.try_get_one::<T>("value").ok().flatten().map(|member| format!("{member:?}"))
}

/// The member of a closed set that `text` selects, or `None` if the text is refused.
fn member(place: &str, arg: &Arg, text: &str) -> Option<String> {
    let enums: &[fn(&ArgMatches) -> Option<String>] = &[
        debug::<Chaos>,
        debug::<Choice<Bug>>,
        debug::<Choice<Grant>>,
        debug::<Choice<ScenarioArg>>,
        debug::<clap_complete::Shell>,
        debug::<Format>,
        debug::<Grant>,
        debug::<Lang>,
        debug::<NodeRole>,
        debug::<OnError>,
        debug::<Overlap>,
        debug::<Phase>,
        debug::<Profile>,
        debug::<QuotaFlag>,
        debug::<Role>,
        debug::<Runner>,
        debug::<SimSlot>,
        debug::<Slot>,
        debug::<TaskStateArg>,
        debug::<World>,
    ];

    let matches = value_of(arg, text).ok()?;
    let found = enums.iter().find_map(|print| print(&matches));
    assert!(found.is_some(), "{place} needs an enum, which this function must list");
    found
}

fn check_closed_set(place: &str, arg: &Arg) {
    assert!(arg.is_ignore_case_set(), "{place}");

    let mut members = BTreeSet::new();
    for value in arg.get_possible_values() {
        let name = value.get_name();
        let exact = member(place, arg, name).expect(name);
        assert_eq!(member(place, arg, &name.to_uppercase()).as_ref(), Some(&exact), "{place}");
        assert!(members.insert(exact), "{place} reads `{name}` as another value");
    }

    let unknown = member(place, arg, "no-such-value");
    assert!(unknown.is_none_or(|it| it.contains("no-such-value")), "{place} has a catch-all");
}

/// Each likely mistake is refused or gets a warning, and ordinary text gets none.
fn check_warnings(place: &str, arg: &Arg) {
    let (ordinary, mistakes): (&str, &[&str]) = if has_type::<Name>(arg) {
        ("a-1", &["a,b", "a;b", "a*", "a b", "\u{feff}a"])
    } else if has_type::<Pattern>(arg) {
        ("a/*", &["a,b", "a b", " a", "a\r"])
    } else if has_type::<Key>(arg) {
        ("a/b, c", &["a/*", " a", "a\r"])
    } else if has_type::<Label>(arg) || has_type::<LabelFilter>(arg) {
        ("a=two words", &["a=1,b=2", "a=1 b=2", "a=*", "a = 1", "a=1\r"])
    } else if has_type::<Setting>(arg) {
        ("A=x,y *", &["A=1,B=2", "A=1 B=2", "A= 1", "A=1\r"])
    } else {
        return;
    };
    let warnings = |text: &str| {
        let matches = value_of(arg, text).ok()?;
        let command = clap::Command::new("test").arg(Arg::new("value").long("value"));
        Some(strings::warnings(&command, &matches).len())
    };

    assert_eq!(warnings(ordinary), Some(0), "{place}");
    for mistake in mistakes {
        assert_ne!(warnings(mistake), Some(0), "{place} {mistake:?}");
    }
}

#[test]
fn capitalised_value_selects_its_own_member() {
    let rotate = read("cluster secret rotate --phase Issue").expect("valid").command;
    let Command::Cluster(ClusterCommand::Secret(ClusterSecretCommand::Rotate(rotate))) = rotate
    else {
        panic!("expected `cluster secret rotate`")
    };
    assert_eq!(rotate.phase, Phase::Issue);

    let add = read("schedule add s --cron @daily -c a --overlap Skip").expect("valid").command;
    let Command::Schedule(ScheduleCommand::Add(add)) = add else {
        panic!("expected `schedule add`")
    };
    assert_eq!(add.overlap, Some(Overlap::Skip));
}

/// Parses words that are separated by `|`, so that a word can hold a space.
fn read_words(line: &str) -> Result<Cli, clap::Error> {
    Cli::read(format!("quorate|{line}").split('|').map(OsString::from))
}

#[test]
fn list_in_one_name_or_pair_gets_one_warning() {
    for (line, warning) in [
        ("quota|set|q|--queue|embed,mail|--running|1", r#"--queue "embed,mail" contains a comma"#),
        ("agent|deploy|x|--env|A=1,B=2", "the value of --env A contains another NAME=VALUE"),
        ("token|create|t|--role|viewer|-n|a, b", r#"--namespace " b" has leading or trailing"#),
        ("-n|team\r|task|ls", r#"--namespace "team\r" has leading or trailing"#),
        ("queue|pause|mail*", r#"the argument "mail*" contains `*`"#),
    ] {
        let warnings = read_words(line).expect(line).warnings;
        assert!(matches!(&warnings[..], [only] if only.starts_with(warning)), "{warnings:?}");
    }
    for line in ["token|create|t|--role|viewer|-n|a,b", "quota|set|q|--key|tenant/*|--ordered"] {
        assert_eq!(read_words(line).expect(line).warnings, Vec::<String>::new());
    }
}

#[test]
fn usage_error_never_quotes_a_secret() {
    for line in [
        "secret|set|KEY|two|hunter2",
        "secret|set|KEY|-----BEGIN hunter2",
        "secret|set|KEY|--hunter2",
        "secret|set|KEY|-ohunter2",
        "secret|set|KEY|--timeout=hunter2",
        "secret|set|KEY|--no-wait=hunter2",
        "secret|set|KEY|--file|$hunter2",
        "secret|rm|KEY|hunter2",
        "secret|KEY=hunter2",
        "cluster|secret|rotate|hunter2",
        "agent|deploy|x|--secret|KEY|hunter2",
        "task|ls|--token|Bearer|hunter2",
        "task|get|--token=Bearer|hunter2",
        "node|start|--dir|d|--join|part|hunter2",
    ] {
        let message = read_words(line).expect_err(line).to_string();
        assert!(message.contains(HIDDEN) && !message.contains("hunter2"), "{message}");
    }

    for line in ["--token|t|task|lss", "task|ls|--token|t|--state|lss", "task|ls|--token|t|--lss"] {
        let message = read_words(line).expect_err(line).to_string();
        assert!(message.contains("lss"), "{message}");
    }

    let parsed = read_words("secret|set|A=hunter2, b|hunter2, c|--token|hunter2").expect("valid");
    assert!(!format!("{parsed:?}").contains("hunter2"));
}
