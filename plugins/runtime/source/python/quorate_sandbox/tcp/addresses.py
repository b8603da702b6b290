"""Stands in for the resolver. The node resolves a name when it connects, and checks it then.

So `getaddrinfo` returns a name where CPython has its addresses, and `connect` accepts that.
"""

import ipaddress
import operator
import socket
from contextlib import suppress
from typing import Any

from .connection import refuse

_PORT_MAX = 65535
_RESOLVES_NO_NAMES = "resolves a name only when it connects; pass the name to `connect`"


def host_and_port(address: object) -> tuple[str, int]:
    """Checks the argument of `connect`."""
    if not (isinstance(address, tuple) and 2 <= len(address) <= 4):
        raise TypeError(f"connect(): AF_INET address must be tuple, not {type(address).__name__}")

    port = operator.index(address[1])
    if not 0 <= port <= _PORT_MAX:
        raise OverflowError("connect(): port must be 0-65535.")
    return _text(address[0]), port


def getaddrinfo(
    host: str | bytes | None,
    port: str | bytes | int | None,
    family: int = 0,
    type: int = 0,
    proto: int = 0,
    flags: int = 0,
) -> list[tuple[int, int, int, str, tuple[Any, ...]]]:
    if type not in (0, socket.SOCK_STREAM) or proto not in (0, socket.IPPROTO_TCP):
        refuse("has no UDP or raw sockets, only TCP")
    if host is None and flags & socket.AI_PASSIVE:
        refuse("cannot listen for connections")

    name = "localhost" if host is None else _text(host)
    own_family = _family_of(name)
    if not name or (flags & socket.AI_NUMERICHOST and not own_family):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    if family and own_family and family != own_family:
        raise socket.gaierror(socket.EAI_ADDRFAMILY, "Address family for hostname not supported")

    family = own_family or family or socket.AF_INET
    scope = (0, 0) if family == socket.AF_INET6 else ()
    canonical = name if flags & socket.AI_CANONNAME else ""
    address = (name, _port_number(port), *scope)
    return [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, canonical, address)]


def gethostbyname(host: str) -> str:
    if _family_of(host) != socket.AF_INET:
        refuse(_RESOLVES_NO_NAMES)
    return host


def gethostbyname_ex(host: str) -> tuple[str, list[str], list[str]]:
    return host, [], [gethostbyname(host)]


def gethostbyaddr(_address: str) -> Any:
    refuse("cannot look up the name of an address")


def getnameinfo(address: tuple[Any, ...], flags: int) -> tuple[str, str]:
    if not (flags & socket.NI_NUMERICHOST and _family_of(address[0])):
        refuse("cannot look up the name of an address")

    port = address[1]
    if not flags & socket.NI_NUMERICSERV:
        with suppress(OSError):
            return address[0], socket.getservbyport(port, "tcp")
    return address[0], str(port)


def _text(host: object) -> str:
    if isinstance(host, bytes | bytearray):
        return host.decode("ascii")
    if not isinstance(host, str):
        raise TypeError(f"str, bytes or bytearray expected, not {type(host).__name__}")
    return host if host.isascii() else host.encode("idna").decode()


def _family_of(host: str) -> int | None:
    """Returns None for a name."""
    try:
        return socket.AF_INET6 if ipaddress.ip_address(host).version == 6 else socket.AF_INET
    except ValueError:
        return None


def _port_number(port: str | bytes | int | None) -> int:
    service = port.decode() if isinstance(port, bytes) else str(port or 0)
    with suppress(OSError):
        number = int(service) if service.isdecimal() else socket.getservbyname(service, "tcp")
        if number <= _PORT_MAX:
            return number
    raise socket.gaierror(socket.EAI_SERVICE, "Servname not supported for ai_socktype")
