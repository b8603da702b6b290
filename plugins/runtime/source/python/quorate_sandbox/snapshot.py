"""Prepares the interpreter's memory at build time. No package of the user's is imported here."""

import gc
import importlib
import os

from quorate_runtime import archive, hooks

# Every instance shares the pages of these modules. It loads any other from the archive's bytecode.
_PRELOADED = """
    _strptime annotationlib argparse base64 bisect calendar collections.abc configparser copy csv
    dataclasses datetime decimal difflib email.message email.parser email.utils encodings.ascii
    encodings.idna encodings.latin_1 enum fnmatch fractions functools glob gzip heapq hmac html
    http.client http.cookiejar importlib.abc importlib.metadata importlib.resources itertools json
    linecache logging math mimetypes operator pathlib pickle pkgutil platform pprint queue random re
    secrets shlex shutil statistics string struct sysconfig tempfile textwrap tokenize tomllib typing
    urllib.parse urllib.request uuid zipfile zoneinfo
""".split()  # noqa: SIM905 - a list would take a line for each

_ADAPTERS = {
    "anyio._backends._asyncio": "quorate_sandbox.threads.adapt_anyio",
    "dateutil.tz.tz": "quorate_sandbox.timezones.adapt_dateutil",
    "numpy._core._ufunc_config": "quorate_sandbox.floating_point.adapt_error_state",
    "numpy.linalg._linalg": "quorate_sandbox.floating_point.adapt_linalg",
}


def adapt() -> None:
    """Comes before most imports, because modules keep the locks and functions that they find."""
    hooks.install(_ADAPTERS)

    from . import keys, library, missing, native, nesting, threads, timezones, transport
    from .tcp import modules

    modules.install()
    threads.install()
    timezones.install()
    keys.install()
    missing.install()
    native.install()
    nesting.install()
    library.load(transport.send)


def finish() -> None:
    for name in _PRELOADED:
        importlib.import_module(name)

    archive.add_compiled([archive.STDLIB, os.path.dirname(os.path.dirname(__file__))])
    archive.install()

    # A collection writes to the objects that it visits, which would give an instance its own copies.
    gc.collect()
    gc.freeze()
