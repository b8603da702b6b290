//! The firing times of a cron expression in a time zone.
//!
//! The zones' rules are compiled in, so the machine's own database plays no part. At a
//! daylight-saving change, an expression that names its hours and minutes fires once: at the end of
//! a skipped hour, or in the first pass of a repeated one. Other expressions follow the clock.
//!
//! `@every` fires at the multiples of its interval since the Unix epoch, so its firings depend on
//! neither the zone nor the time at which the schedule was added.

use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

use quorate_ledger::Schedule;
use quorate_types::error::check_size;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::{RequestError, Time, cron};

const TEXT_BYTES_MAX: usize = 256;
/// Ten years. A much longer interval would put the first firing beyond the range of a time.
const INTERVAL_MAX: Duration = Duration::from_secs(3_650 * 86_400);

pub(crate) struct Calendar {
    rule: Rule,
    zone: TimeZone,
}

enum Rule {
    Cron(Box<Cron>),
    /// An interval in microseconds, which is never zero.
    Every(u64),
}

impl Rule {
    fn standard(text: &str) -> Result<Self, RequestError> {
        Self::parse_fields(text, text)
    }

    fn extended(text: &str) -> Result<Self, RequestError> {
        let invalid = |cause: &str| {
            RequestError::Invalid(format!(
                "the field `cron` is invalid: `{text}`: {cause}; an example is `@every 90m`"
            ))
        };
        match cron::interval(text) {
            None => Self::parse_fields(text, &cron::standard_form(text)),
            Some(Err(cause)) => Err(invalid(&cause)),
            Some(Ok(interval)) if interval > INTERVAL_MAX => Err(invalid("the maximum is 3650d")),
            Some(Ok(interval)) => Ok(Self::Every(interval.as_secs() * 1_000_000)),
        }
    }

    fn parse_fields(written: &str, standard: &str) -> Result<Self, RequestError> {
        // Kubernetes and Quartz accept steps such as `5/15`, which croner calls sloppy.
        let parser = CronParser::builder().sloppy_ranges(true);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let parsed = parser.parse(standard).map(|fields| Self::Cron(Box::new(fields)));
        parsed.map_err(|error| invalid_cron(written, &error.to_string()))
    }
}

/// A time in whole seconds, which is the resolution of a cron expression.
fn timestamp(time: Time) -> Option<Timestamp> {
    Timestamp::from_second(i64::try_from(time.0 / 1_000_000).ok()?).ok()
}

fn time_of(local: &ZonedDateTime) -> Option<Time> {
    u64::try_from(local.timestamp().as_microsecond()).ok().map(Time)
}

pub(crate) fn rfc_3339(time: Time) -> String {
    timestamp(time).map_or_else(|| time.to_string(), |timestamp| timestamp.to_string())
}

fn invalid_cron(cron: &str, cause: &str) -> RequestError {
    RequestError::Invalid(format!(
        "the field `cron` is invalid: `{cron}`: {}; write minute, hour, day, month and weekday, \
         as in `30 2 * * MON-FRI`",
        cause.trim_end_matches('.')
    ))
}

/// Validates a schedule's cron expression and time zone, as a leader does at the civil time `now`.
pub fn check_calendar(spec: &ScheduleSpec, now: Time) -> Result<(), RequestError> {
    Calendar::check(spec, now)
}

impl Calendar {
    /// Fails with the name of the invalid field.
    pub(crate) fn of(spec: &ScheduleSpec) -> Result<Self, RequestError> {
        let (cron, zone) = (&spec.cron, &spec.time_zone);
        check_size("the field `cron`", cron.len(), TEXT_BYTES_MAX)?;
        check_size("the field `time_zone`", zone.len(), TEXT_BYTES_MAX)?;
        if !cron.is_ascii() {
            return Err(invalid_cron(cron, "the expression is not ASCII"));
        }
        // A standard expression is never rewritten, so a stored schedule keeps its firings.
        let rule = Rule::standard(cron).or_else(|_error| Rule::extended(cron))?;
        let found = TimeZoneDatabase::bundled().get(zone).ok().filter(|zone| !zone.is_unknown());
        let zone = found.ok_or_else(|| {
            RequestError::Invalid(format!(
                "the field `time_zone` is invalid: unknown time zone `{zone}`; use an IANA name, \
                 such as `Europe/Berlin` or `UTC`"
            ))
        })?;
        Ok(Self { rule, zone })
    }

    /// Checks a new schedule, which must have a firing after `now`.
    pub(crate) fn check(spec: &ScheduleSpec, now: Time) -> Result<(), RequestError> {
        match Self::of(spec)?.next_after(now) {
            Some(_first) => Ok(()),
            None => Err(invalid_cron(&spec.cron, "no future time matches the expression")),
        }
    }

    fn local(&self, time: Time) -> Option<ZonedDateTime> {
        Some(timestamp(time)?.to_zoned_datetime(self.zone.clone()))
    }

    pub(crate) fn next_after(&self, time: Time) -> Option<Time> {
        let next = match &self.rule {
            Rule::Cron(fields) => fields.find_next_occurrence(&self.local(time)?, false).ok()?,
            Rule::Every(micros) => return self.latest(time)?.0.checked_add(*micros).map(Time),
        };
        time_of(&next).filter(|next| *next > time)
    }

    /// The first firing after `time` that the schedule did not submit before a step of the clock.
    pub(crate) fn next_firing(&self, schedule: &Schedule, time: Time) -> Option<Time> {
        let mut next = self.next_after(time)?;
        while let Some((_start, end)) = schedule.fired_period(next) {
            next = self.next_after(end)?;
        }
        Some(next)
    }

    /// Like [`Self::next_firing`], for the latest firing at or before `time`.
    pub(crate) fn latest_firing(&self, schedule: &Schedule, time: Time) -> Option<Time> {
        let mut latest = self.latest(time)?;
        while let Some((start, _end)) = schedule.fired_period(latest) {
            latest = self.latest(start)?;
        }
        Some(latest)
    }

    /// The latest firing at or before `time`.
    pub(crate) fn latest(&self, time: Time) -> Option<Time> {
        let latest = match &self.rule {
            Rule::Cron(fields) => fields.find_previous_occurrence(&self.local(time)?, true).ok()?,
            Rule::Every(micros) => return Some(Time(time.0 - time.0 % micros)),
        };
        time_of(&latest).filter(|latest| *latest <= time)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{TaskSpec, parse};

    use super::*;

    fn spec(cron: &str, zone: &str) -> ScheduleSpec {
        let mut spec = ScheduleSpec::new("test", cron, TaskSpec::default());
        spec.time_zone = zone.to_owned();
        spec
    }

    fn firings<const N: usize>(cron: &str, zone: &str, after: &str) -> [String; N] {
        let calendar = Calendar::of(&spec(cron, zone)).expect("a valid schedule");
        let mut time = parse::time(after).expect("a time");
        std::array::from_fn(|_nth| {
            time = calendar.next_after(time).expect("a firing");
            assert_eq!(calendar.latest(time + Duration::from_secs(90)), Some(time));
            rfc_3339(time)
        })
    }

    #[test]
    fn daily_schedule_fires_once_on_each_day_of_a_daylight_saving_change() {
        assert_eq!(
            firings::<3>("30 2 * * *", "Europe/Berlin", "2026-03-28T00:00:00Z"),
            ["2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]
        );
        assert_eq!(
            firings::<3>("30 2 * * *", "Europe/Berlin", "2026-10-24T00:00:00Z"),
            ["2026-10-24T00:30:00Z", "2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]
        );
        assert_eq!(
            firings::<3>("30 1,13 * * *", "America/New_York", "2025-11-02T00:00:00Z"),
            ["2025-11-02T05:30:00Z", "2025-11-02T18:30:00Z", "2025-11-03T06:30:00Z"]
        );
    }

    /// These zones change at midnight, before midnight, by half an hour and by two hours.
    #[test]
    fn daily_schedule_fires_365_times_a_year_in_every_kind_of_zone() {
        let zones = ["America/Santiago", "America/Nuuk", "Australia/Lord_Howe", "Antarctica/Troll"];
        let daily = ["@daily", "30 23 * * *", "45 1 * * *", "0 15 2 * * *"];
        for (zone, cron) in zones.into_iter().flat_map(|zone| daily.map(|cron| (zone, cron))) {
            let calendar = Calendar::of(&spec(cron, zone)).expect("a valid schedule");
            let start = parse::time("2026-01-01T00:00:00Z").expect("a time");
            let mut times = std::iter::successors(Some(start), |time| calendar.next_after(*time));
            let first = times.nth(1).expect("a firing");
            let days = times.nth(364).expect("a firing").since(first).as_secs() / 3_600 / 24;
            assert_eq!(days, 365, "{cron} in {zone}");
        }
    }

    #[test]
    fn schedule_that_resumes_in_a_repeated_hour_does_not_fire_again() {
        let second_pass = "2026-10-25T01:10:00Z";
        assert_eq!(
            firings::<1>("30 2 * * *", "Europe/Berlin", second_pass),
            ["2026-10-26T01:30:00Z"]
        );
    }

    #[test]
    fn hourly_schedule_keeps_its_interval_across_a_daylight_saving_change() {
        for day in ["2026-03-29", "2026-10-25"] {
            assert_eq!(
                firings::<3>("15 * * * *", "Europe/Berlin", &format!("{day}T00:00:00Z")),
                [0, 1, 2].map(|hour| format!("{day}T0{hour}:15:00Z"))
            );
        }
    }

    #[test]
    fn step_may_start_at_a_single_value() {
        assert_eq!(
            firings::<2>("35/15 * * * *", "UTC", "2026-01-01T00:00:00Z"),
            ["2026-01-01T00:35:00Z", "2026-01-01T00:50:00Z"]
        );
    }

    #[test]
    fn full_names_and_wrapping_ranges_fire_like_their_lists() {
        for (cron, list) in [
            ("0 9 * * Monday", "0 9 * * 1"),
            ("0 9 * march,September tues-Thursday", "0 9 * 3,9 2,3,4"),
            ("0 9 * * Saturday-Sunday,Friday#2,MondayL", "0 9 * * 6,0,5#2,1L"),
            ("0 9 * * FRI-MON", "0 9 * * 5,6,0,1"),
            ("0 9 * * 6-2/2", "0 9 * * 6,1"),
            ("30 22-2 * * *", "30 22,23,0,1,2 * * *"),
            ("50-10/7 9 30-2 NOV-FEB *", "50,57,4 9 30,31,1,2 11,12,1,2 *"),
        ] {
            // The clocks go back on the second night.
            let times = |cron| firings::<24>(cron, "Europe/Berlin", "2026-10-23T12:00:00Z");
            assert_eq!(times(cron), times(list), "{cron}");
        }
    }

    #[test]
    fn interval_is_constant_across_midnight_and_a_daylight_saving_change() {
        assert_eq!(
            firings::<4>("@every 90m", "Europe/Berlin", "2026-03-28T21:00:00Z"),
            [
                "2026-03-28T22:30:00Z",
                "2026-03-29T00:00:00Z",
                "2026-03-29T01:30:00Z",
                "2026-03-29T03:00:00Z"
            ]
        );
    }

    #[test]
    fn expression_with_a_warning_keeps_its_standard_meaning() {
        assert_eq!(
            firings::<2>("*/90 * * * *", "UTC", "2026-01-01T00:00:00Z"),
            ["2026-01-01T01:00:00Z", "2026-01-01T02:00:00Z"]
        );
        let tuesday = ["2026-01-06T12:00:00Z"];
        assert_eq!(firings::<1>("0 0 12 ? * 2", "UTC", "2026-01-01T00:00:00Z"), tuesday);
    }

    #[test]
    fn invalid_schedule_is_refused_with_the_name_of_its_field() {
        let now = parse::time("2026-01-01T00:00:00Z").expect("a time");
        let error = |cron, zone| Calendar::check(&spec(cron, zone), now).expect_err(cron);
        let never = ["0 0 30 2 *", "0 0 0 1 1 * 2020"];
        let malformed = ["", "* * *", "60 * * * *", "*/0 * * * *", "@reboot", "é * * * *"];
        let extended = ["@every", "@every 0s", "@every 9999d", "0 25-2 * * *", "0 0 * * Mondays"];
        for cron in never.into_iter().chain(malformed).chain(extended) {
            assert!(error(cron, "UTC").to_string().contains("`cron`"), "{cron}");
        }
        for zone in ["", "Mars/Olympus", "+02:00", "../etc/localtime", "Etc/Unknown"] {
            assert!(error("@daily", zone).to_string().contains("`time_zone`"), "{zone}");
        }
    }
}
