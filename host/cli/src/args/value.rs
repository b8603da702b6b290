//! Value parsers that every flag shares, so that one spelling works everywhere.

use std::any::TypeId;
use std::ffi::OsStr;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{
    PathBufValueParser, PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser,
};
use clap::{Arg, Command, ValueHint};
use quorate_types::parse::{self, Unit};

use super::strings::PathOrName;
use crate::plugin::project::try_component_of;

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Longer durations are refused, because adding one to the clock could overflow.
const DURATION_MAX: Duration = Duration::from_secs(1_000 * 365 * 86_400);

/// Parses a duration within `range`. A bare number counts in `unit`.
pub(crate) fn duration(
    unit: Duration,
    range: impl RangeBounds<Duration>,
) -> impl TypedValueParser<Value = Duration> {
    let unit = match unit {
        MILLISECOND => Unit::Millis,
        SECOND => Unit::Seconds,
        MINUTE => Unit::Minutes,
        HOUR => Unit::Hours,
        other => unreachable!("{other:?} is not a unit"),
    };
    let min = match range.start_bound() {
        Bound::Included(min) => *min,
        Bound::Excluded(min) => *min + MILLISECOND,
        Bound::Unbounded => Duration::ZERO,
    };
    let max = match range.end_bound() {
        Bound::Included(max) => *max,
        Bound::Excluded(max) => *max - MILLISECOND,
        Bound::Unbounded => DURATION_MAX,
    };
    move |text: &str| -> Result<Duration, String> {
        let duration = parse::duration(text, unit).map_err(|error| error.to_string())?;
        if duration < min {
            return Err(format!("the minimum is {min:?}"));
        }
        if duration > max {
            return Err(format!("the maximum is {max:?}"));
        }
        // Requests carry whole milliseconds, so a finer value would be cut off.
        parse::whole(duration, Unit::Millis).map_err(|error| error.to_string())?;
        Ok(duration)
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Expands a leading `~`, which shells leave alone in `--flag=~/x`, in lists and in quotes.
pub(crate) fn expand_home(path: PathBuf) -> Result<PathBuf, String> {
    let Ok(rest) = path.strip_prefix("~") else {
        let first = path.iter().next().unwrap_or_default();
        let is_shell_syntax = matches!(first.as_encoded_bytes().first(), Some(b'~' | b'$'));
        if is_shell_syntax && !Path::new(first).exists() {
            let first = first.display();
            return Err(format!(
                "`{first}` is not expanded; write the full path, or `./{first}` for a file of \
                 that name"
            ));
        }
        return Ok(path);
    };
    let home = etcetera::home_dir();
    Ok(home.map_err(|_unknown| "cannot expand `~`: HOME is not set")?.join(rest))
}

/// Parses an argument that is either a path or a name.
pub(crate) fn path_or_name(text: &str) -> Result<PathOrName, String> {
    if !text.starts_with(['~', '$']) {
        return Ok(PathOrName::from(text.to_owned()));
    }
    expand_home(text.into()).map(|path| PathOrName::from(path.display().to_string()))
}

/// Parses a component file or a plugin directory. Its argument needs [`ValueHint::FilePath`], or
/// [`normalize`] would replace this parser.
pub(crate) fn component() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(expand_home)
        .try_map(|path| try_component_of(path).map_err(|error| format!("{error:#}")))
}

/// The members of a closed set, each with its name on the command line.
pub(crate) type Members<T> = Vec<(&'static str, T)>;

/// A member of a closed set, or else the unknown name, which the command reports.
pub(crate) type Choice<T> = Result<T, String>;

fn find_member<T: Clone>(members: &[(&'static str, T)], text: &str) -> Option<T> {
    let found = members.iter().find(|(name, _member)| name.eq_ignore_ascii_case(text.trim()));
    found.map(|(_name, member)| member.clone())
}

/// Parses a member of a closed set whose enum belongs to another crate, and so cannot derive
/// `ValueEnum`. Any other name is a usage error.
pub(crate) fn one_of<T>(members: Members<T>) -> impl TypedValueParser<Value = T>
where
    T: Clone + Send + Sync + 'static,
{
    let names: Vec<&'static str> = members.iter().map(|(name, _member)| *name).collect();
    PossibleValuesParser::new(names)
        .try_map(move |text: String| find_member(&members, &text).ok_or("unknown value"))
}

/// Like [`one_of`], for a released flag that parses with any name. Its command reports an unknown one.
pub(crate) fn choice<T>(members: Members<T>) -> impl TypedValueParser<Value = Choice<T>>
where
    T: Clone + Send + Sync + 'static,
{
    let members: Members<Choice<T>> =
        members.into_iter().map(|(name, member)| (name, Ok(member))).collect();
    OpenSet { members, other: Err }
}

/// Parses one of the members in any case, and passes any other text to `other`.
#[derive(Clone)]
pub(crate) struct OpenSet<T> {
    pub(crate) members: Members<T>,
    pub(crate) other: fn(String) -> T,
}

impl<T: Clone + Send + Sync + 'static> TypedValueParser for OpenSet<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        let text = StringValueParser::new().parse_ref(command, arg, value)?;
        Ok(find_member(&self.members, &text).unwrap_or_else(|| (self.other)(text)))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.members.iter().map(|(name, _member)| PossibleValue::new(*name))))
    }
}

/// Makes every path argument expand `~`, and every enumerated value match in any case.
pub(super) fn normalize(command: Command) -> Command {
    let argument = |arg: Arg| {
        let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        if is_path && arg.get_value_hint() != ValueHint::FilePath {
            arg.value_parser(PathBufValueParser::new().try_map(expand_home))
        } else if arg.get_action().takes_values() && !arg.get_possible_values().is_empty() {
            arg.ignore_case(true)
        } else {
            arg
        }
    };
    command.mut_args(argument).mut_subcommands(normalize)
}
