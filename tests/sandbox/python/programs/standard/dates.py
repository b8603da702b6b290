"""Dates, clocks and time zones. The variable TZ names New York."""

import calendar
import email.utils
import time
import zoneinfo
from datetime import UTC, date, datetime, timedelta

from programs.observe import Given, Values, attempt

ZONES = ["Asia/Tokyo", "Europe/Berlin", "America/Sao_Paulo", "Asia/Kolkata", "Australia/Lord_Howe"]
# From 1990 to 2026, for which time zone databases agree.
SECONDS = (631_152_000, 1_767_225_600)


def formats(given: Given) -> Values:
    for seconds in given.integers(0, 2**33):
        moment = datetime.fromtimestamp(seconds, UTC)
        yield moment.isoformat(), moment.isocalendar(), email.utils.format_datetime(moment)
        yield moment.strftime("%a %A %b %B %d %e %j %U %V %y %I:%M:%S %p %z %Z|%c|%x|%X|%F %T")
        yield moment.strftime("%-d.%-m. %-H"), time.gmtime(seconds)[:8]

    yield datetime.strptime("4 January 2027 11:30 PM +0100", "%d %B %Y %I:%M %p %z")
    yield datetime.fromisoformat("2027-W01-1T23:30Z"), date(2024, 2, 29) + timedelta(days=365)
    yield calendar.month(2027, 2)
    yield attempt(date, 2027, 2, 29)


def named_zones(given: Given) -> Values:
    for seconds in given.integers(*SECONDS):
        moment = datetime.fromtimestamp(seconds, zoneinfo.ZoneInfo(given.random.choice(ZONES)))
        yield moment, moment.utcoffset(), moment.dst(), moment.tzname()

    repeated = datetime(2026, 10, 25, 2, 30, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
    yield repeated.timestamp(), repeated.replace(fold=1).timestamp()
    yield set(ZONES) <= zoneinfo.available_timezones()
    yield attempt(zoneinfo.ZoneInfo, "Mars/Olympus")


def local_zone(given: Given) -> Values:
    yield time.tzname, time.timezone, time.altzone, time.daylight
    for seconds in given.integers(*SECONDS):
        local = time.localtime(seconds)
        yield seconds, local, local.tm_zone, time.mktime(local), time.ctime(seconds)
        yield time.strftime("%H:%M %Z %z", local)

        naive = datetime.fromtimestamp(seconds)
        yield naive, naive.timestamp(), naive.astimezone().isoformat()


def clocks(given: Given) -> Values:
    started = time.monotonic()
    counter = time.perf_counter()
    time.sleep(0.05)
    yield time.monotonic() - started >= 0.05, time.perf_counter() - counter >= 0.05
    yield abs(datetime.now(UTC).timestamp() - time.time()) < 5, time.time() > SECONDS[1]
    yield time.process_time() >= 0
