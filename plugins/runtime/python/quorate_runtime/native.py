"""Explains an import that fails on native code, which Python reports as a missing module."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def explain_failed_import() -> Iterator[None]:
    try:
        yield
    except ImportError as error:
        # Packages such as NumPy wrap the original error in their own.
        cause: BaseException | None = error
        while cause:
            if isinstance(cause, ImportError) and (problem := find_native_code(cause)):
                raise ImportError(
                    f"{problem}, which a hosted agent cannot load. Use a pure Python package "
                    "instead, or run this agent as an external worker with the `quorate` package."
                ) from None
            cause = cause.__cause__ or cause.__context__
        raise


def find_native_code(error: ImportError) -> str | None:
    # Imported here to keep them out of the snapshot of a successful build.
    from importlib.metadata import distributions
    from traceback import walk_tb

    module = ".".join(filter(None, [error.name, getattr(error, "name_from", None)]))
    stem = module.replace(".", "/") + "."
    importers = [frame.f_code.co_filename for frame, _line in walk_tb(error.__traceback__)]
    importer = next((file for file in reversed(importers) if not file.startswith("/python/")), "")

    for package in distributions():
        for line in (package.read_text("RECORD") or "").splitlines():
            file = line.partition(",")[0]
            is_extension = file.startswith(stem) and file.endswith((".so", ".pyd"))
            # This interpreter lacks some native modules of the standard library, such as `_ctypes`.
            if is_extension or (
                module in sys.stdlib_module_names and str(package.locate_file(file)) == importer
            ):
                return f"the package `{package.name}` needs the native module `{module}`"
    return None
