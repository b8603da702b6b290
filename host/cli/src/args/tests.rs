//! Rules that hold for every command and flag, checked by walking the whole command tree.

mod values;

use std::any::TypeId;

use super::*;

#[test]
fn definitions_are_valid() {
    Cli::definition().debug_assert();
}

#[test]
fn every_leaf_command_has_examples() {
    fn collect_missing(command: &clap::Command, missing: &mut Vec<String>) {
        let children: Vec<_> = command.get_subcommands().collect();
        let has_examples =
            command.get_after_help().is_some_and(|help| help.to_string().contains("Example"));
        if children.is_empty() && !has_examples {
            missing.push(command.get_name().to_owned());
        }
        children.into_iter().for_each(|child| collect_missing(child, missing));
    }
    let mut missing = Vec::new();
    collect_missing(&Cli::command(), &mut missing);
    assert_eq!(missing, Vec::<String>::new());
}

/// Every argument of every command, with the words that select the command.
fn arguments() -> Vec<(Vec<String>, clap::Arg)> {
    let mut commands = vec![(vec!["quorate".to_owned()], Cli::definition())];
    let mut found = Vec::new();
    while let Some((path, command)) = commands.pop() {
        let valued = command.get_arguments().filter(|arg| arg.get_action().takes_values());
        found.extend(valued.map(|arg| (path.clone(), arg.clone())));
        for child in command.get_subcommands() {
            commands.push(([&path[..], &[child.get_name().to_owned()]].concat(), child.clone()));
        }
    }
    found
}

fn has_type<T: 'static>(arg: &clap::Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<T>()
}

/// Parses one value as the argument would, without the rules of its command.
fn value_of(arg: &clap::Arg, text: &str) -> Result<clap::ArgMatches, clap::Error> {
    let alone = clap::Arg::new("value").long("value").value_parser(arg.get_value_parser().clone());
    let command = clap::Command::new("test").arg(alone.ignore_case(arg.is_ignore_case_set()));
    command.try_get_matches_from(["test", &format!("--value={text}")])
}

#[test]
fn every_duration_flag_has_the_one_grammar() {
    const WORDS: [&str; 19] = [
        "timeout",
        "ttl",
        "wait",
        "deadline",
        "duration",
        "interval",
        "delay",
        "since",
        "age",
        "period",
        "ms",
        "millis",
        "milliseconds",
        "second",
        "seconds",
        "minutes",
        "hours",
        "days",
        "secs",
    ];
    let mut count = 0;
    for (path, arg) in arguments() {
        let names = format!("{} {:?}", arg.get_id(), arg.get_value_names()).to_lowercase();
        let is_named = names.split(|c: char| !c.is_alphabetic()).any(|word| WORDS.contains(&word));
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let is_described =
            ["in seconds", "in milliseconds", "this long"].iter().any(|it| help.contains(it));
        if !is_named && !is_described && !has_type::<Duration>(&arg) {
            continue;
        }
        assert!(has_type::<Duration>(&arg), "{path:?} {names} must use `value::duration`");
        let parsed = |text| value_of(&arg, text).ok()?.get_one::<Duration>("value").copied();
        for text in ["120s", "2m", "1m60s", "1m 60s", "120000ms", "2 min", "120S", " 120s "] {
            assert_eq!(parsed(text), Some(120 * SECOND), "{path:?} {names} {text}");
        }
        let unit = match arg.get_id().as_str() {
            "minutes" => value::MINUTE,
            name if name.ends_with("_ms") => MILLISECOND,
            _seconds => SECOND,
        };
        assert_eq!(parsed("60"), Some(60 * unit), "{path:?} {names}");
        for text in ["", "soon", "-1", "1x", "1.5ms", "18446744073709551615", "99999999999999h"] {
            assert_eq!(parsed(text), None, "{path:?} {names} {text}");
        }
        count += 1;
    }
    assert!(count >= 13, "only {count} duration flags were found");
}

#[test]
fn every_path_expands_the_home_directory() {
    let home = etcetera::home_dir().expect("a home directory");
    let mut count = 0;
    for (path, arg) in arguments() {
        let parsed = |text| {
            let matches = value_of(&arg, text).ok()?;
            let name = matches.try_get_one::<PathOrName>("value").ok().flatten();
            name.map(|name| PathBuf::from(name.to_string()))
                .or_else(|| matches.get_one::<PathBuf>("value").cloned())
        };
        let is_path = has_type::<PathBuf>(&arg) || has_type::<PathOrName>(&arg);
        let value_names = format!("{:?}", arg.get_value_names());
        let names_file = value_names.split(|c: char| !c.is_alphabetic()).any(|word| word == "FILE");
        assert!(is_path || !names_file, "{path:?} {} needs the type of a path", arg.get_id());
        if is_path {
            assert_eq!(parsed("~/a b/x"), Some(home.join("a b/x")), "{path:?} {}", arg.get_id());
            assert_eq!(parsed("./~/x"), Some("./~/x".into()), "{path:?} {}", arg.get_id());
            assert_eq!(parsed("~someone/x"), None, "{path:?} {}", arg.get_id());
            assert_eq!(parsed("$HOME/x"), None, "{path:?} {}", arg.get_id());
            count += 1;
        }
    }
    assert!(count > 35, "only {count} paths were found");
}

fn read(line: &str) -> Result<Cli, clap::Error> {
    Cli::read(format!("quorate {line}").split(' ').map(OsString::from))
}

#[test]
fn flag_that_would_be_ignored_is_refused() {
    for line in [
        "task submit --spec t.json --byzantine 1",
        "task submit --spec t.json --priority 9",
        "task submit --spec t.json --content-type text/plain",
        "task submit -c x --byzantine 1",
        "task retry",
        "task rm t0000000000000001 --state completed",
        "task rm --all --queue q",
        "kv put a/b x --file y",
    ] {
        assert!(read(line).is_err(), "{line}");
    }
    let submit = Cli::definition()
        .find_subcommand("task")
        .and_then(|task| task.find_subcommand("submit"))
        .cloned();
    for arg in submit.expect("a command").get_arguments() {
        let value = if arg.get_action().takes_values() { "=1" } else { "" };
        let flag = arg.get_long().expect("a flag");
        let beside = read(&format!("task submit --spec t.json --{flag}{value}"));
        assert_eq!(beside.is_ok(), flag == "wait", "{flag}");
    }
}

#[test]
fn global_flag_without_effect_is_reported() {
    let unused = |line| read(line).expect("valid").unused_flags().len();
    assert_eq!(unused("-n team task ls --url x --token y"), 0);
    assert_eq!(unused("cluster status --url x"), 0);
    assert_eq!(unused("plugin pull a:b@1.0.0 --url x --token y"), 2);
    assert_eq!(unused("storage verify x --url x --token y"), 2);
}

#[test]
fn every_command_accepts_every_global_flag() {
    let mut root = Cli::definition().disable_help_subcommand(true);
    root.build();
    let globals = root.get_arguments().filter(|arg| arg.is_global_set());
    let globals: Vec<_> = globals.map(|arg| (arg.get_short(), arg.get_long())).collect();

    let mut commands = vec![&root];
    while let Some(command) = commands.pop() {
        for global in &globals {
            let mut own = command.get_arguments().map(|arg| (arg.get_short(), arg.get_long()));
            assert!(own.any(|flag| flag == *global), "{:?} {global:?}", command.get_bin_name());
        }
        commands.extend(command.get_subcommands());
    }

    for line in ["cluster invite ls -n x", "cluster invite revoke 3f9a --namespace x"] {
        let refusal = read(line).expect(line).check_reach().expect_err(line);
        assert_eq!(refusal.to_string(), "this command cannot keep to a namespace");
    }
}

#[test]
fn submit_requires_capability_or_spec() {
    let parse = |line: &str| Cli::try_parse_from(line.split(' '));
    assert!(parse("quorate task submit --capability echo --input hi -o json").is_ok());
    assert!(parse("quorate task submit --input hi").is_err(), "needs a capability");
    assert!(parse("quorate task submit --spec t.json --input hi").is_err(), "two inputs");
}
