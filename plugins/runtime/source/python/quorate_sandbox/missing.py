"""Refuses what the sandbox lacks, with its cause.

A missing module or function stays missing, so a package that tests for it takes its other way.
"""

import asyncio
import errno
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import ModuleType
from typing import NoReturn

from .places import LAYER, LEFT_OUT

_NO_PROCESSES = "the sandbox has no processes"

# Each cause, with the modules of the standard library that it removes.
_CAUSES = {
    "it loads no native libraries": "ctypes _ctypes",
    "it is built without that library": "_bz2 _lzma _zstd _dbm _gdbm _hashlib _uuid",
    "it has no processes": "_multiprocessing _posixshmem _posixsubprocess ensurepip resource venv",
    "it has only one interpreter": "_interpreters _interpchannels _interpqueues",
    "it has no users": "grp pwd",
    "it has no terminal or screen": "curses idlelib readline termios tkinter turtledemo",
    "WASI lacks those system calls": "fcntl mmap syslog",
}
# By module.
_reasons = {
    name: f"the sandbox's Python has no module `{name.lstrip('_')}`, because {cause}"
    for cause, names in _CAUSES.items()
    for name in names.split()
}

# What the missing attributes of these modules would need.
_LACKING = {
    os: "processes, pipes, users or terminals",
    select: "way to wait for descriptors but `select` and `poll`",
    signal: "signals from outside",
    socket: "sockets other than outgoing TCP",
    time: "threads or other clocks",
}


class Unavailable(ModuleNotFoundError):
    """The module would exist outside the sandbox."""


def install() -> None:
    for module, lacked in _LACKING.items():
        vars(module)["__getattr__"] = _explaining(module, lacked)
    sys.meta_path.append(_Refuser())

    replaced: list[tuple[object, str, object]] = [
        (subprocess.Popen, "__init__", _deny_process),
        (asyncio.BaseEventLoop, "_make_subprocess_transport", _deny_process),
        (tempfile, "_get_default_tempdir", _temporary_folder),
    ]
    for owner, name, value in replaced:
        setattr(owner, name, value)


def _explaining(module: ModuleType, lacked: str) -> Callable[[str], NoReturn]:
    def explain(name: str) -> NoReturn:
        cause = "" if name.startswith("_") else f"; the sandbox has no {lacked}"
        message = f"module {module.__name__!r} has no attribute {name!r}{cause}"
        raise AttributeError(message, name=name, obj=module)

    return explain


def _deny_process(*_args: object, **_options: object) -> NoReturn:
    raise OSError(errno.ENOTSUP, _NO_PROCESSES)


_standard_temporary_folder: Callable[[], str] = vars(tempfile)["_get_default_tempdir"]


def _temporary_folder() -> str:
    with suppress(FileNotFoundError):
        return _standard_temporary_folder()
    raise FileNotFoundError(errno.ENOENT, "the sandbox has /tmp only with the grant `files`")


def load_left_out() -> None:
    """Reads the reasons for which the deploy has left out packages."""
    with suppress(FileNotFoundError), open(f"{LAYER}/{LEFT_OUT}", "rb") as file:
        _reasons.update(json.load(file))


class _Refuser:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> None:
        # `importlib.util.find_spec` only asks whether the module exists, and must not raise.
        is_import = sys._getframe(2).f_code.co_name == "_find_and_load_unlocked"
        if is_import and (reason := _reasons.get(name)):
            raise Unavailable(reason, name=name)
