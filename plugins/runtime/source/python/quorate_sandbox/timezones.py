"""Makes local time follow `TZ`. WASI's C library knows only UTC.

The functions of `time` are always replaced, because a module may keep them under names of its own.
The methods of `datetime` are replaced only once `TZ` names another zone.
"""

import gc
import io
import math
import os
import re
import struct
import sys
import time
import zoneinfo
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import cache
from importlib.util import find_spec
from typing import Any

from . import strftime
from .places import LAYER, PACKAGES, ZONES

_DATABASE = f"{LAYER}/{ZONES}"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY = 86_400
# The times whose offset `datetime` can look up.
_SECONDS_MIN = -62_135_596_800 + 2 * _DAY
_SECONDS_MAX = 253_402_300_799 - 2 * _DAY
# RFC 8536: the head and the data of a file without transitions, whose last line has the rule.
_NO_TRANSITIONS = struct.pack(">4sc15x6llBB4s", b"TZif", b"2", 0, 0, 0, 0, 1, 4, 0, 0, 0, b"UTC")

_utc_mktime = time.mktime
_asctime = time.asctime
_zone: tzinfo = UTC


def install() -> None:
    for function in (localtime, mktime, asctime, ctime, tzset):
        # Like a built-in function, this does not become a method when a class refers to it.
        setattr(time, function.__name__, staticmethod(function))
    vars(time)["strftime"] = staticmethod(strftime.format_time)
    if logging := sys.modules.get("logging"):
        logging.Formatter.converter = staticmethod(localtime)


def start() -> None:
    """A project that has `tzdata` has chosen its version of the database."""
    zoneinfo.reset_tzpath(None if "PYTHONTZPATH" in os.environ else [_DATABASE])
    if zoneinfo.TZPATH == (_DATABASE,) and find_spec("tzdata"):
        zoneinfo.reset_tzpath([f"{PACKAGES}/tzdata/zoneinfo", _DATABASE])
    tzset()


def adapt_dateutil(tz: Any) -> None:
    # Older versions search folders of their own, and cannot read the compact files of `tzdata`.
    if hasattr(tz, "TZPATHS"):
        tz.TZPATHS.append(_DATABASE)


def tzset() -> None:
    global _zone
    _zone = _zone_named(os.environ.get("TZ", "").removeprefix(":"))
    if _zone is not UTC:
        _adapt_datetime()

    # As in CPython, the standard time is the one of January and July that is further west.
    year = time.gmtime().tm_year
    moments = (datetime(year, month, 1, tzinfo=UTC).timestamp() for month in (1, 7))
    standard, summer = sorted(map(localtime, moments), key=lambda local: local.tm_gmtoff)
    vars(time).update(
        tzname=(standard.tm_zone, summer.tm_zone),
        timezone=-standard.tm_gmtoff,
        altzone=-summer.tm_gmtoff,
        daylight=int(standard.tm_gmtoff != summer.tm_gmtoff),
    )


def _zone_named(name: str) -> tzinfo:
    if name in ("", "UTC", "/etc/localtime"):
        return UTC
    with suppress(zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        return zoneinfo.ZoneInfo(name.removeprefix("/usr/share/zoneinfo/"))

    # A rule of POSIX, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
    if re.search(r"\d", name):
        with suppress(ValueError):
            rule = io.BytesIO(2 * _NO_TRANSITIONS + f"\n{name}\n".encode())
            return zoneinfo.ZoneInfo.from_file(rule)
    raise ValueError(f"the sandbox has no time zone {name!r}; set TZ to one such as Europe/Berlin")


def localtime(seconds: float | None = None, /) -> time.struct_time:
    if seconds is None:
        seconds = time.time()
    # This raises the usual errors.
    time.gmtime(seconds)
    seconds = math.floor(seconds)

    bounded = min(max(seconds, _SECONDS_MIN), _SECONDS_MAX)
    local = (_EPOCH + timedelta(seconds=bounded)).astimezone(_zone)
    offset = int((local.utcoffset() or timedelta()).total_seconds())
    fields = time.gmtime(seconds + offset)[:8]
    return time.struct_time((*fields, int(bool(local.dst())), local.tzname(), offset))


def mktime(fields: Any, /) -> float:
    if _zone is UTC:
        return _utc_mktime(fields)

    wall = _utc_mktime(fields)
    # The times before and after any transition nearby. The first also serves a skipped hour.
    nearby = [localtime(wall - _DAY), localtime(wall + _DAY)]
    fitting = [one for one in nearby if localtime(wall - one.tm_gmtoff).tm_gmtoff == one.tm_gmtoff]
    candidates = [*fitting, *nearby]

    if (is_summer := fields[8]) >= 0:
        # The caller may insist on summer time in winter, or the other way round.
        candidates += [localtime(wall + days * _DAY) for days in (-90, 90, -180, 180)]
        candidates.sort(key=lambda one: one.tm_isdst != bool(is_summer))
    return wall - candidates[0].tm_gmtoff


def asctime(fields: Any = None, /) -> str:
    return _asctime(localtime() if fields is None else fields)


def ctime(seconds: float | None = None, /) -> str:
    return _asctime(localtime(seconds))


def local_struct(seconds: int) -> bytes:
    """The numbers of C's `struct tm`, for the `localtime_r` of native modules."""
    year, month, day, hour, minute, second, weekday, yearday, is_summer = local = localtime(seconds)
    fields = (second, minute, hour, day, month - 1, year - 1900, (weekday + 1) % 7, yearday - 1)
    return struct.pack("<10i", *fields, is_summer, local.tm_gmtoff)


@cache
def _adapt_datetime() -> None:
    """Changes the types themselves, since native modules would not accept substitutes for them."""
    standard_now = vars(datetime)["now"]
    standard_from = vars(datetime)["fromtimestamp"]
    standard_timestamp = datetime.timestamp
    standard_astimezone = datetime.astimezone

    def now(cls: type[datetime], tz: tzinfo | None = None) -> Any:
        return (
            standard_now(cls, _zone).replace(tzinfo=None) if tz is None else standard_now(cls, tz)
        )

    def fromtimestamp(cls: type[datetime], timestamp: float, tz: tzinfo | None = None) -> Any:
        if tz is None:
            return standard_from(cls, timestamp, _zone).replace(tzinfo=None)
        return standard_from(cls, timestamp, tz)

    def timestamp(self: datetime) -> float:
        return standard_timestamp(self.replace(tzinfo=_zone) if self.tzinfo is None else self)

    def astimezone(self: datetime, tz: tzinfo | None = None) -> datetime:
        if self.utcoffset() is None:
            self = standard_astimezone(self.replace(tzinfo=_zone), UTC)
        if tz is None:
            local = localtime(standard_timestamp(self))
            tz = timezone(timedelta(seconds=local.tm_gmtoff), local.tm_zone)
        return standard_astimezone(self, tz)

    def date_from(cls: type[date], timestamp: float, /) -> date:
        return cls(*localtime(timestamp)[:3])

    def today(cls: type[date]) -> date:
        return cls.fromtimestamp(time.time())

    _change(date, fromtimestamp=classmethod(date_from), today=classmethod(today))
    _change(datetime, now=classmethod(now), fromtimestamp=classmethod(fromtimestamp))
    _change(datetime, timestamp=timestamp, astimezone=astimezone)


def _change(builtin: type, **methods: object) -> None:
    [attributes] = gc.get_referents(vars(builtin))
    attributes.update(methods)
    # This is the one setter that tells the interpreter of a change even to an immutable type.
    vars(type)["__abstractmethods__"].__set__(builtin, frozenset())
    del attributes["__abstractmethods__"]
