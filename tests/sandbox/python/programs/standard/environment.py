"""Variables, imports and a package's own files."""

import importlib
import importlib.metadata
import importlib.resources
import importlib.util
import os
import pkgutil
from pathlib import Path

import programs
from programs.observe import KEY_AT_IMPORT, Given, Values, attempt

# The modules that ordinary packages import, whether or not they then use them.
WIDELY_IMPORTED = """
    argparse array atexit bisect concurrent.futures contextvars dis errno fnmatch getpass gettext glob
    graphlib http.client http.cookiejar http.server logging.config logging.handlers multiprocessing
    numbers platform plistlib queue sched select selectors signal socket socketserver ssl subprocess
    sysconfig threading timeit tokenize unittest.mock urllib.request uuid webbrowser wsgiref.util
"""


def variables(given: Given) -> Values:
    yield KEY_AT_IMPORT == given.key, len(given.key)
    yield os.environ["GREETING"], os.getenv("MISSING"), os.path.expandvars("$GREETING!")
    os.environ["ADDED"] = "yes"
    yield os.getenv("ADDED")


def imports(given: Given) -> Values:
    for name in WIDELY_IMPORTED.split():
        yield attempt(lambda name=name: importlib.import_module(name).__name__)
    yield attempt(importlib.import_module, "no_such_module")
    yield importlib.util.find_spec("no_such_module")
    yield attempt(importlib.metadata.version, "no-such-package")


def namespace_package(given: Given) -> Values:
    yield importlib.import_module("programs.namespace.plugin").NAME


def data_files(given: Given) -> Values:
    yield importlib.resources.files(programs).joinpath("greeting.txt").read_text()
    yield pkgutil.get_data("programs", "greeting.txt")
    yield Path(programs.__file__).with_name("greeting.txt").read_text()
    yield sorted(it.name for it in pkgutil.iter_modules(programs.__path__))
