"""The types whose JSON form is one string."""

import base64
import ipaddress
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any, NamedTuple
from uuid import UUID

from .._json_form import iso_duration
from .._typed import parse_duration


class Scalar(NamedTuple):
    tag: str
    format: Callable[[Any], str]
    parse: Callable[[Any], Any]


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _from_base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


BY_CLASS: dict[type, Scalar] = {
    datetime: Scalar("datetime", datetime.isoformat, datetime.fromisoformat),
    date: Scalar("date", date.isoformat, date.fromisoformat),
    time: Scalar("time", time.isoformat, time.fromisoformat),
    timedelta: Scalar("duration", iso_duration, lambda text: parse_duration(timedelta, text)),
    Decimal: Scalar("decimal", Decimal.__str__, Decimal),
    Fraction: Scalar("fraction", str, Fraction),
    complex: Scalar("complex", complex.__repr__, complex),
    UUID: Scalar("uuid", str, UUID),
    bytes: Scalar("bytes", _to_base64, _from_base64),
    bytearray: Scalar("bytearray", _to_base64, lambda text: bytearray(_from_base64(text))),
    type(Path()): Scalar("path", str, Path),
    PurePosixPath: Scalar("posix-path", str, PurePosixPath),
    PureWindowsPath: Scalar("windows-path", str, PureWindowsPath),
    ipaddress.IPv4Address: Scalar("ip-address", str, ipaddress.ip_address),
    ipaddress.IPv6Address: Scalar("ip-address", str, ipaddress.ip_address),
    ipaddress.IPv4Network: Scalar("ip-network", str, ipaddress.ip_network),
    ipaddress.IPv6Network: Scalar("ip-network", str, ipaddress.ip_network),
    ipaddress.IPv4Interface: Scalar("ip-interface", str, ipaddress.ip_interface),
    ipaddress.IPv6Interface: Scalar("ip-interface", str, ipaddress.ip_interface),
}

PARSERS: dict[str, Callable[[Any], Any]] = {it.tag: it.parse for it in BY_CLASS.values()} | {
    "float": float,
    # pydantic writes bytes as text.
    "utf-8": str.encode,
    # TypeScript writes these.
    "bigint": int,
    "instant": datetime.fromisoformat,
}
