//! The firing times of a cron expression in a time zone.
//!
//! The zones' rules are compiled in, so the machine's own database plays no part. At a
//! daylight-saving change, an expression that names its hours and minutes fires once: at the end of
//! a skipped hour, or in the first pass of a repeated one. Other expressions follow the clock.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

use quorate_ledger::Schedule;
use quorate_types::error::check_size;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::{RequestError, Time};

const TEXT_BYTES_MAX: usize = 256;

pub(crate) struct Calendar {
    cron: Cron,
    zone: TimeZone,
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

impl Calendar {
    /// Fails with the name of the invalid field.
    pub(crate) fn of(spec: &ScheduleSpec) -> Result<Self, RequestError> {
        let (cron, zone) = (&spec.cron, &spec.time_zone);
        check_size("the field `cron`", cron.len(), TEXT_BYTES_MAX)?;
        check_size("the field `time_zone`", zone.len(), TEXT_BYTES_MAX)?;
        if !cron.is_ascii() {
            return Err(invalid_cron(cron, "the expression is not ASCII"));
        }
        // Kubernetes and Quartz accept steps such as `5/15`, which croner calls sloppy.
        let parser = CronParser::builder().sloppy_ranges(true);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(cron).map_err(|error| invalid_cron(cron, &error.to_string()))?;
        let found = TimeZoneDatabase::bundled().get(zone).ok().filter(|zone| !zone.is_unknown());
        let zone = found.ok_or_else(|| {
            RequestError::Invalid(format!(
                "the field `time_zone` is invalid: unknown time zone `{zone}`; use an IANA name, \
                 such as `Europe/Berlin` or `UTC`"
            ))
        })?;
        Ok(Self { cron, zone })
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
        let next = self.cron.find_next_occurrence(&self.local(time)?, false).ok()?;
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
        let latest = self.cron.find_previous_occurrence(&self.local(time)?, true).ok()?;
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
            assert_eq!(calendar.latest(time + std::time::Duration::from_secs(90)), Some(time));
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
    fn invalid_schedule_is_refused_with_the_name_of_its_field() {
        let now = parse::time("2026-01-01T00:00:00Z").expect("a time");
        let error = |cron, zone| Calendar::check(&spec(cron, zone), now).expect_err(cron);
        let never = ["0 0 30 2 *", "0 0 0 1 1 * 2020"];
        let malformed = ["", "* * *", "60 * * * *", "*/0 * * * *", "@reboot", "é * * * *"];
        for cron in never.into_iter().chain(malformed) {
            assert!(error(cron, "UTC").to_string().contains("`cron`"), "{cron}");
        }
        for zone in ["", "Mars/Olympus", "+02:00", "../etc/localtime", "Etc/Unknown"] {
            assert!(error("@daily", zone).to_string().contains("`time_zone`"), "{zone}");
        }
    }
}
