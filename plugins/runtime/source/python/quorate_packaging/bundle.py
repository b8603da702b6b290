"""Writes the files and the description of a worker."""

import json
import os
import shutil
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

from quorate_sandbox import library

from . import dependencies, ignored
from .client_use import uses_client
from .problems import Problem, warn
from .sources import Sources

_PROJECT = Path(__file__).absolute().parents[1]
_PACKAGES = _PROJECT / "target/packages"


def main(entry_path: str, out_path: str) -> int:
    entry = Path(entry_path).parent.resolve() / Path(entry_path).name
    out = Path(out_path).resolve()
    sources = Sources(entry)
    out.mkdir(parents=True, exist_ok=True)
    # Standard output belongs to the CLI.
    os.dup2(2, 1)
    sys.stdout = sys.stderr

    description: dict[str, Any] = {}
    try:
        description = _package(entry, sources, out / "app")
    except (Problem, OSError) as problem:
        print(problem, file=sys.stderr)

    watched = sorted(map(str, {entry, *sources.files, *_include_file(sources)}))
    (out / "description.json").write_text(json.dumps(description | {"watch": watched}))
    return 0 if description else 1


def _include_file(sources: Sources) -> list[Path]:
    """The list of ignored files to upload, if a change to it could matter."""
    file = sources.folder / ignored.INCLUDE_FILE
    return [file] if sources.left_out or file.exists() else []


def _package(entry: Path, sources: Sources, app: Path) -> dict[str, Any]:
    sources.add(entry, is_needed=True)

    _imitate_sandbox(entry)
    ignored.hide_modules(
        sources.folder, lambda file: _is_visible(file, sources.folder) and sources.leaves_out(file)
    )
    opened = _record_opened_files()
    description = _describe(entry, sources)
    for one in list(sources.imports):
        # An import in a function would otherwise fail only when its job runs.
        with _explained(sources.folder, one.place):
            __import__(one.module, {"__file__": str(entry)}, None, one.names)
        if reason := dependencies.UNUSABLE.get(one.module.partition(".")[0]):
            warn(f"{one.place}: `{one.module}` will fail when it is used: {reason}")

    _add_dynamic_imports(sources)
    _report_ignored_files(set(opened), sources)
    _warn_of_missing_files(set(opened), sources)
    for file in sources.files:
        copy = app / file.relative_to(sources.folder)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)

    code = [*sources.files, *_PACKAGES.rglob("*.py")]
    return {"entry": entry.name, "uses_client": uses_client(code), **description}


def _imitate_sandbox(entry: Path) -> None:
    for name in ("QUORATE_TOKEN", "QUORATE_TOKEN_FILE", "QUORATE_CA_CERT"):
        os.environ.pop(name, None)
    os.environ["QUORATE_URL"] = "http://quorate.internal"
    os.environ["QUORATE_CONTEXT"] = str(_PROJECT / "no-context.json")
    os.environ["QUORATE_ENTRY"] = entry.name
    del sys.argv[1:]

    dependencies.restrict(_PROJECT, _PACKAGES)
    library.load(_refuse_request)


async def _refuse_request(*_request: object) -> NoReturn:
    raise RuntimeError(
        "top-level code cannot use the cluster, because it runs before the deployment exists and"
        " in every new instance; move this request into a handler"
    )


def _describe(entry: Path, sources: Sources) -> dict[str, Any]:
    # This imports the library, which has to be loaded with its stand-ins first.
    from . import workers

    try:
        with _explained(sources.folder, entry.name):
            return workers.describe(entry)
    finally:
        sources.files.update(_local_modules(sources.folder))


@contextmanager
def _explained(folder: Path, place: str) -> Iterator[None]:
    from quorate_sandbox.entry import describe_error

    try:
        yield
    except Problem:
        raise
    except ignored.IgnoredModule as error:
        raise Problem(str(error)) from None
    except BaseException as error:  # noqa: BLE001 - the user's code may raise anything
        if not (explanation := dependencies.explain(error, _PACKAGES)):
            raise Problem(describe_error(error)) from None

        for frame in traceback.extract_tb(error.__traceback__):
            if _is_local(file := Path(frame.filename), folder):
                place = f"{file.relative_to(folder)}:{frame.lineno}"
        raise Problem(f"{place}: {explanation}") from None


def _is_local(file: Path, folder: Path) -> bool:
    """The user's folder may contain the cache, or Python itself."""
    if not file.is_relative_to(folder) or file.is_relative_to(_PROJECT):
        return False
    is_installed = file.is_relative_to(Path(os.__file__).parent) or "site-packages" in file.parts
    return not is_installed


def _local_modules(folder: Path) -> list[Path]:
    names = (vars(module).get("__file__") for module in list(sys.modules.values()) if module)
    files = (Path(os.path.abspath(name)) for name in names if isinstance(name, str))
    return [file for file in files if file.suffix == ".py" and _is_visible(file, folder)]


def _is_visible(file: Path, folder: Path) -> bool:
    if not _is_local(file, folder):
        return False
    return not any(part.startswith(".") for part in file.relative_to(folder).parts)


def _add_dynamic_imports(sources: Sources) -> None:
    """Adds what `importlib`, or a changed `sys.path`, has loaded."""
    for file in _local_modules(sources.folder):
        sources.add(file, is_needed=False)


def _record_opened_files() -> list[Path]:
    opened: list[Path] = []

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and isinstance(arguments[0], str | os.PathLike):
            opened.append(Path(os.path.abspath(arguments[0])))

    sys.addaudithook(audit)
    return opened


def _report_ignored_files(opened: set[Path], sources: Sources) -> None:
    def names(files: set[Path]) -> str:
        return ", ".join(str(file.relative_to(sources.folder)) for file in sorted(files))

    if needed := opened & sources.left_out:
        raise Problem(
            f"the worker opens {names(needed)}, which git ignores, so it is not uploaded;"
            f" {ignored.WAY_OUT}"
        )
    if sources.left_out:
        warn(f"left out, because git ignores them: {names(sources.left_out)}; {ignored.WAY_OUT}")


def _warn_of_missing_files(opened: set[Path], sources: Sources) -> None:
    for file in sorted(opened - sources.files):
        if file.suffix == ".pyc" or not (_is_local(file, sources.folder) and file.is_file()):
            continue
        if file.name.endswith(".env") or file.name.startswith(".env"):
            way_out = "pass its values with `--env` and `--secret`"
        else:
            way_out = "move it into a package that the worker imports, or use `--mount`"
        warn(
            f"the worker opens {file.relative_to(sources.folder)}, which is not deployed; {way_out}"
        )
