"""Imports modules at build time. Otherwise, each instance would compile them as it starts."""

import importlib
import os
import re
import sys
from contextlib import suppress
from importlib.metadata import Distribution, PackageNotFoundError, distribution

_COMMON = """
    annotationlib argparse base64 bisect calendar collections.abc copy csv dataclasses datetime
    decimal difflib enum fnmatch fractions functools glob gzip heapq hmac html http.client
    importlib.resources itertools json linecache logging math operator pathlib pprint queue random
    re secrets shutil statistics string struct tempfile textwrap tokenize tomllib typing
    urllib.parse urllib.request uuid zoneinfo
""".split()  # noqa: SIM905 - a list would take a line for each

_REQUIREMENT = re.compile(r"^\s*([A-Za-z0-9][\w.-]*)", re.MULTILINE)


def standard_library() -> None:
    for name in _COMMON:
        importlib.import_module(name)


def requirements(project: str) -> None:
    """A package that fails here fails again, with a traceback, if the worker imports it."""
    path = os.path.join(project, "requirements.txt")
    if not os.path.exists(path):
        return
    with open(path, encoding="utf-8", errors="replace") as file:
        names = _REQUIREMENT.findall(file.read())

    for name in names:
        with suppress(PackageNotFoundError):
            for module in _top_level_modules(distribution(name)):
                _try_import(module)


def _top_level_modules(package: Distribution) -> list[str]:
    files = (line.partition(",")[0] for line in (package.read_text("RECORD") or "").splitlines())
    stems = {file.removesuffix("/__init__.py").removesuffix(".py") for file in files}
    public = (stem for stem in stems if stem.isidentifier() and not stem.startswith("_"))
    return sorted(set(public) - {"docs", "examples", "test", "tests"})


def _try_import(name: str) -> None:
    try:
        importlib.import_module(name)
    except (Exception, SystemExit):  # noqa: BLE001 - it may need the deployment's variables
        for partial in [one for one in sys.modules if one.partition(".")[0] == name]:
            del sys.modules[partial]
