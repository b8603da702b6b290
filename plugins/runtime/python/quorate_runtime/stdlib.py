"""Adapts the modules that expect sockets or installed data files."""

import errno
import io
import os
import struct
from contextlib import suppress
from typing import Any, NoReturn

from . import archive

NO_SOCKETS = (
    "there are no sockets in the sandbox; urllib, requests, httpx and aiohttp work without them"
    " (a plugin's world must import quorate:host/http)"
)

# RFC 8536, version 1: no transitions, and one type of local time with a name of four bytes.
UTC_ZONE = struct.pack(">4s16x6llBB4s", b"TZif", 0, 0, 0, 0, 1, 4, 0, 0, 0, b"UTC")


def deny_socket(*_args: object, **_options: object) -> NoReturn:
    raise PermissionError(errno.EACCES, NO_SOCKETS)


def adapt_socket(socket: Any) -> None:
    # At build time, these would leave the C library with a handle to the builder's network, whose
    # use traps on a node. Importing urllib3 is enough for that, because it probes for IPv6.
    for name in ("bind", "connect", "connect_ex", "sendto"):
        setattr(socket.socket, name, deny_socket)
    for name in ("getaddrinfo", "gethostbyaddr", "gethostbyname", "gethostbyname_ex"):
        setattr(socket, name, deny_socket)


def adapt_certifi(certifi: Any) -> None:
    # The original fails without the file, which nothing reads.
    certifi.where = lambda: f"{os.path.dirname(certifi.__file__)}/cacert.pem"


def adapt_zoneinfo(common: Any) -> None:
    load_installed = common.load_tzdata

    def load(key: str) -> Any:
        if key in ("UTC", "Etc/UTC"):
            return io.BytesIO(UTC_ZONE)
        for root in archive.PACKAGES:
            with suppress(OSError):
                return io.BytesIO(archive.read(f"{root}/tzdata/zoneinfo/{key}"))
        with suppress(common.ZoneInfoNotFoundError):
            return load_installed(key)
        raise common.ZoneInfoNotFoundError(
            f"no time zone {key}; zones other than UTC need `tzdata` in requirements.txt"
        )

    common.load_tzdata = load
