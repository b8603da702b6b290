//! The text of cron expressions: the forms that Quorate adds to standard cron, and likely mistakes.
//! The kernel validates expressions and computes their firings.

use std::time::Duration;

use crate::parse::{self, Unit};

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
/// The length of a standard name, such as `MON`.
const ABBREVIATION_BYTES: usize = 3;

/// A field whose values repeat in a cycle, which is every field but the year.
struct Field {
    name: &'static str,
    /// The period after which the values repeat.
    cycle: &'static str,
    first: usize,
    count: usize,
    names: &'static [&'static str],
    /// The unit of `@every` that equals a step of 1, if there is one.
    unit: Option<char>,
}

const WEEKDAY: Field =
    Field { name: "weekday", cycle: "week", first: 0, count: 7, names: &WEEKDAYS, unit: Some('d') };

static FIELDS: [Field; 6] = [
    Field { name: "second", cycle: "minute", first: 0, count: 60, names: &[], unit: Some('s') },
    Field { name: "minute", cycle: "hour", first: 0, count: 60, names: &[], unit: Some('m') },
    Field { name: "hour", cycle: "day", first: 0, count: 24, names: &[], unit: Some('h') },
    Field { name: "day", cycle: "month", first: 1, count: 31, names: &[], unit: Some('d') },
    Field { name: "month", cycle: "year", first: 1, count: 12, names: &MONTHS, unit: None },
    WEEKDAY,
];

/// Pairs each part of an expression with its field. A malformed expression has no fields.
fn fields(cron: &str) -> impl Iterator<Item = (&str, Option<&'static Field>)> {
    let skipped = match cron.split_whitespace().count() {
        5 => 1,
        6 | 7 => 0,
        _ => FIELDS.len(),
    };
    cron.split_whitespace().enumerate().map(move |(at, text)| (text, FIELDS.get(skipped + at)))
}

impl Field {
    fn is_weekday(&self) -> bool {
        self.name == WEEKDAY.name
    }

    /// The position of the name that starts with `word`, such as `Tue`, `Tues` or `Tuesday`.
    fn position(&self, word: &str) -> Option<usize> {
        let matches = |name: &&str| {
            name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        self.names.iter().position(matches).filter(|_at| word.len() >= ABBREVIATION_BYTES)
    }

    /// The position of a number or name in the cycle.
    fn offset(&self, text: &str) -> Option<usize> {
        match text.parse::<usize>() {
            Ok(7) if self.is_weekday() => Some(0),
            Ok(value) => value.checked_sub(self.first).filter(|offset| *offset < self.count),
            Err(_not_a_number) => self.position(text),
        }
    }

    /// Shortens each name to three letters, and keeps the `L` of `FridayL`.
    fn abbreviate(&self, text: &str) -> String {
        let shorten = |piece: &str| {
            let word = piece.trim_end_matches(|c: char| !c.is_ascii_alphabetic());
            let names = [Some(word), word.strip_suffix(['L', 'l'])];
            match names.into_iter().flatten().find(|name| self.position(name).is_some()) {
                Some(name) => [&piece[..ABBREVIATION_BYTES], &piece[name.len()..]].concat(),
                None => piece.to_owned(),
            }
        };
        text.split_inclusive(|c: char| !c.is_ascii_alphabetic()).map(shorten).collect()
    }

    /// Splits a range that wraps, such as `22-2`, in two. A step continues across the wrap.
    fn split_wrapping(&self, entry: &str) -> Option<String> {
        let (range, step) = entry.split_once('/').unwrap_or((entry, "1"));
        let (start, end) = range.split_once('-')?;
        let is_from_seven = self.is_weekday() && start == "7";
        let (start, end) = (self.offset(start)?, self.offset(end)?);
        let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;
        let part =
            |from: usize, to: usize| format!("{}-{}/{step}", self.first + from, self.first + to);
        if start <= end {
            return is_from_seven.then(|| part(start, end));
        }
        let before = part(start, self.count - 1);
        let resume = (step - (self.count - start) % step) % step;
        Some(if resume > end { before } else { format!("{before},{}", part(resume, end)) })
    }

    fn standard_form(&self, text: &str) -> String {
        let text = self.abbreviate(text);
        // A `+` before the weekdays requires the day of the month to match too.
        let (prefix, list) = text.split_at(usize::from(text.starts_with('+')));
        let entry = |entry: &str| self.split_wrapping(entry).unwrap_or_else(|| entry.to_owned());
        format!("{prefix}{}", list.split(',').map(entry).collect::<Vec<_>>().join(","))
    }

    /// Describes a step that was probably meant as an interval.
    fn misread_step(&self, entry: &str) -> Option<MisreadStep> {
        let Self { name, cycle, first, count, unit, .. } = *self;
        let (range, step) = entry.split_once('/')?;
        let step = step.parse::<usize>().ok()?;
        let is_whole_field = matches!(range, "*" | "?" | "") || self.offset(range) == Some(0);
        let effect = if step > count {
            format!("is larger than the {name} field, so it would match only once per {cycle}")
        } else if is_whole_field && step < count && step > count / 2 {
            let second = first + step;
            format!("starts again every {cycle}, so it matches {name}s {first} and {second}")
        } else {
            return None;
        };

        let advice = unit.map(|unit| format!("; for a fixed interval, use `@every {step}{unit}`"));
        let text = format!("the step in `{entry}` {effect}{}", advice.unwrap_or_default());
        Some(MisreadStep { text, is_too_large: step > count })
    }
}

struct MisreadStep {
    text: String,
    is_too_large: bool,
}

fn misread_steps(cron: &str) -> impl Iterator<Item = MisreadStep> {
    let known = fields(cron).filter_map(|(text, field)| Some((text, field?)));
    known.flat_map(|(text, field)| text.split(',').filter_map(move |one| field.misread_step(one)))
}

/// Rewrites full names and wrapping ranges as standard cron. Everything else stays as it is.
pub fn standard_form(cron: &str) -> String {
    let parts = fields(cron).map(|(text, field)| match field {
        Some(field) => field.standard_form(text),
        None => text.to_owned(),
    });
    parts.collect::<Vec<_>>().join(" ")
}

/// The interval of `@every DURATION`, or why it is invalid. Other expressions have none.
pub fn interval(cron: &str) -> Option<Result<Duration, String>> {
    let cron = cron.trim();
    let (keyword, text) = cron.split_once(char::is_whitespace).unwrap_or((cron, ""));
    keyword.eq_ignore_ascii_case("@every").then(|| parse_interval(text.trim()))
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    if !text.ends_with(char::is_alphabetic) {
        return Err("the interval needs a number and a unit".to_owned());
    }
    let lower = text.to_ascii_lowercase();
    let mut units = lower.split(|c: char| !c.is_alphabetic());
    if units.any(|unit| unit.starts_with("mo") || unit.starts_with('y')) {
        return Err("months and years have no fixed length (see `@monthly`, `@yearly`)".to_owned());
    }
    let interval = parse::duration(text, Unit::Seconds).map_err(|error| error.to_string())?;
    if interval.is_zero() || interval.subsec_nanos() > 0 {
        return Err("the interval must be a whole number of seconds, and at least 1s".to_owned());
    }
    Ok(interval)
}

/// Quartz numbers the weekdays from Sunday = 1. A `?` or a year marks an expression as its own.
fn quartz_warning(cron: &str) -> Option<String> {
    if !cron.contains('?') && cron.split_whitespace().count() != 7 {
        return None;
    }
    let (text, _field) =
        fields(cron).find(|(_text, field)| field.is_some_and(Field::is_weekday))?;
    let ranges = text.split(',').filter_map(|entry| entry.split(['/', '#', 'L', 'l']).next());
    let days: Vec<usize> =
        ranges.flat_map(|range| range.split('-')).filter_map(|day| day.parse().ok()).collect();
    // Quartz has no weekday 0.
    let day = *days.first().filter(|_first| days.iter().all(|day| (1..=7).contains(day)))?;
    let (here, there) = (WEEKDAYS[day % 7], WEEKDAYS[day - 1]);
    Some(format!(
        "weekday {day} is {here} here, but {there} in Quartz, whose syntax `{cron}` resembles; \
         write weekdays as names, such as `{}`",
        there[..ABBREVIATION_BYTES].to_ascii_uppercase()
    ))
}

/// The ways in which a valid expression may not mean what its author intended.
pub fn warnings(cron: &str) -> Vec<String> {
    misread_steps(cron).map(|step| step.text).chain(quartz_warning(cron)).collect()
}

/// Refuses a step that is larger than its field.
pub(crate) fn check_steps(cron: &str) -> Result<(), String> {
    misread_steps(cron).find(|step| step.is_too_large).map_or(Ok(()), |step| Err(step.text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_names_and_wrapping_ranges_are_rewritten() {
        for (cron, standard) in [
            ("0 9 * January,sept Monday-friday", "0 9 * Jan,sep Mon-fri"),
            ("0 9 * April,JULY Tues,Thursday#2,FridayL", "0 9 * Apr,JUL Tue,Thu#2,FriL"),
            ("0 22-2 * * *", "0 22-23/1,0-2/1 * * *"),
            ("50-10/7 0 21-3/2 * * * 2030", "50-59/7,4-10/7 0 21-23/2,1-3/2 * * * 2030"),
            ("0 23-0/5 28-3 NOV-FEB *", "0 23-23/5 28-31/1,1-3/1 11-12/1,1-2/1 *"),
            ("0 0 1 * +FRI-MON,3", "0 0 1 * +5-6/1,0-1/1,3"),
            ("0 0 * * 7-2", "0 0 * * 0-2/1"),
        ] {
            assert_eq!(standard_form(cron), standard);
        }
        for unchanged in ["@daily", "0 0 * * 0-7", "0 25-2 * Monday Mo", "0 5-1/0 * * Mondays"] {
            assert_eq!(standard_form(unchanged), unchanged);
        }
    }

    #[test]
    fn interval_is_a_whole_number_of_seconds_with_a_unit() {
        for cron in ["@every 90m", " @EVERY  1h30m ", "@every 1.5h", "@every 90 minutes"] {
            assert_eq!(interval(cron), Some(Ok(Duration::from_secs(5_400))), "{cron}");
        }
        assert_eq!(interval("@every 2 days"), Some(Ok(Duration::from_secs(172_800))));
        for text in ["", "90", "0s", "1500ms", "-1m", "1month", "1y", "1M", "soon"] {
            assert!(matches!(interval(&format!("@every {text}")), Some(Err(_))), "{text}");
        }
        assert_eq!([interval("@daily"), interval("* * * * *")], [None, None]);
    }

    #[test]
    fn step_that_is_no_interval_gets_a_warning() {
        assert_eq!(
            warnings("*/90 * * * *"),
            [
                "the step in `*/90` is larger than the minute field, so it would match only once per \
              hour; for a fixed interval, use `@every 90m`"
            ]
        );
        for (cron, part) in [
            ("0/120 * * * * *", "`@every 120s`"),
            ("0 1,*/36 * * *", "`@every 36h`"),
            ("0 0 */45 * *", "`@every 45d`"),
            ("0 0 1 */18 *", "once per year"),
            ("0 0 * * MON/14", "`@every 14d`"),
            ("*/45 * * * *", "minutes 0 and 45"),
        ] {
            assert!(warnings(cron).concat().contains(part), "{cron}");
        }
        for cron in ["*/60 */24 * */12 *", "*/30 */12 */2 */6 *", "35/15 * * * *", "@every 90m"] {
            assert!(warnings(cron).is_empty(), "{cron}");
        }
    }

    #[test]
    fn weekday_number_in_a_quartz_expression_gets_a_warning() {
        for (cron, part) in [
            ("0 0 12 ? * 2", "2 is Tuesday here, but Monday in Quartz"),
            ("0 0 12 ? * 2-6 *", "`MON`"),
            ("0 0 12 ? * 6#3", "6 is Saturday here, but Friday"),
            ("0 0 12 * * 7L 2030", "7 is Sunday here, but Saturday"),
        ] {
            assert!(warnings(cron).concat().contains(part), "{cron}");
        }
        let plain = ["0 12 * * 2", "0 0 12 * * 2", "0 0 12 ? * 0-4", "0 0 12 2 * ?"];
        for cron in plain.into_iter().chain(["0 0 12 ? * MON#2", "0 0 12 ? * */2"]) {
            assert!(warnings(cron).is_empty(), "{cron}");
        }
    }
}
