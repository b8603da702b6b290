"""Rebuilds the standard modules on this package's classes."""

import _socket
import importlib
import select
import selectors
import socket
import ssl
import sys
from types import ModuleType

from quorate_runtime import hooks, tls

from . import addresses, selecting, sockets
from .contexts import Context


def install() -> None:
    """Runs before any module derives from `socket.socket` or `ssl.SSLContext`."""
    # That adapter would refuse every connection.
    del hooks.ADAPTERS["socket"]

    vars(_socket).update(
        SocketType=sockets.Socket,
        close=sockets.close_descriptor,
        dup=sockets.refuse_duplicate,
        getaddrinfo=addresses.getaddrinfo,
        gethostbyaddr=addresses.gethostbyaddr,
        gethostbyname=addresses.gethostbyname,
        gethostbyname_ex=addresses.gethostbyname_ex,
        getnameinfo=addresses.getnameinfo,
        socket=sockets.Socket,
    )
    importlib.reload(socket)
    vars(socket)["socketpair"] = sockets.refuse_pair

    sys.modules["_ssl"] = ModuleType("_ssl")
    vars(sys.modules["_ssl"]).update(vars(tls), _SSLContext=Context)
    importlib.reload(ssl)

    # Like a built-in function, this does not become a method when a class refers to it.
    vars(select).update(select=staticmethod(selecting.select_among), poll=selecting.Poll)
    importlib.reload(selectors)
