"""Runs the pinned uv, with the user's settings for both uv and pip."""

import ast
import json
import os
import re
import subprocess
import sys
import tempfile
from functools import cached_property
from pathlib import Path

from ..cache import tool
from .projects import Project, text_of

PYTHON_VERSION = "3.14"

# The settings of pip that uv takes from these variables.
_VARIABLES = {
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "proxy": "ALL_PROXY",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
    "trusted-host": "UV_INSECURE_HOST",
}
_TRUE = ("1", "true", "yes", "on")


class Failed(Exception):
    """Has uv's message."""


def to_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {to_toml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(to_toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


class Uv:
    def __init__(self, cache: Path, project: Project) -> None:
        self._cache = cache
        self._project = project

    def run(self, *arguments: str | Path) -> str:
        """Returns standard output."""
        program = tool(self._cache, "uv") / "bin/uv"
        with tempfile.TemporaryDirectory() as scratch:
            done = subprocess.run(
                [program, "--no-python-downloads", "--color=never", *arguments],
                cwd=self._project.folder,
                env=self._environment(Path(scratch)),
                capture_output=True,
                text=True,
                check=False,
            )
        if done.returncode:
            # Its warnings are about our own arguments.
            raise Failed(re.sub(r"(?m)^(warning:|Using) .*\n", "", done.stderr).strip())
        return done.stdout

    def pip(self, command: str, *arguments: str | Path, version: str = PYTHON_VERSION) -> str:
        python = ["--python", sys.executable, "--python-version", version]
        return self.run("pip", command, *python, *arguments)

    def _environment(self, scratch: Path) -> dict[str, str]:
        settings = self._pip_settings
        env = {name: settings[key] for key, name in _VARIABLES.items() if key in settings}
        if timeout := env.get("UV_HTTP_TIMEOUT"):
            env["UV_HTTP_TIMEOUT"] = timeout.partition(".")[0]
        env |= os.environ

        # uv's own settings override those of the system, which this file stands in for.
        if index := self._index_settings():
            (scratch / "uv").mkdir()
            lines = (f"{name} = {to_toml(value)}\n" for name, value in index.items())
            (scratch / "uv/uv.toml").write_text("[pip]\n" + "".join(lines), "utf-8")
            env["XDG_CONFIG_DIRS"] = str(scratch)

        # setuptools would otherwise leave its work in a local package's folder.
        elsewhere = f"[build]\nbuild_base = {scratch}/build\n[egg_info]\negg_base = {scratch}\n"
        (scratch / "setup.cfg").write_text(elsewhere, "utf-8")
        return env | {
            "DIST_EXTRA_CONFIG": str(scratch / "setup.cfg"),
            "PYTHONDONTWRITEBYTECODE": "1",
        }

    def _index_settings(self) -> dict[str, object]:
        settings = self._pip_settings
        files = self._project.requirement_files if self._project.is_requirements else []
        options = set(re.findall(r"(?m)^\s*(-i|--[a-z-]+)", "\n".join(map(text_of, files))))

        index: dict[str, object] = {}
        # For pip, the index in a requirements file comes first.
        if "index-url" in settings and not options & {"-i", "--index-url"}:
            index["index-url"] = settings["index-url"]
        if extra := settings.get("extra-index-url", "").split():
            index["extra-index-url"] = extra
        if extra or "--extra-index-url" in options:
            # pip takes the newest version of all indexes, and uv that of the first to have any.
            index["index-strategy"] = "unsafe-best-match"

        # pip ignores a folder that does not exist.
        links = settings.get("find-links", "").split()
        if links := [it if "://" in it else os.path.abspath(it) for it in links if _is_usable(it)]:
            index["find-links"] = links
        if settings.get("no-index", "").lower() in _TRUE:
            index["no-index"] = True
        if settings.get("pre", "").lower() in _TRUE:
            index["prerelease"] = "allow"
        return index

    @cached_property
    def _pip_settings(self) -> dict[str, str]:
        line = [sys.executable, "-m", "pip", "config", "list"]
        listed = subprocess.run(line, capture_output=True, text=True, check=False).stdout
        fields = re.findall(r"(?m)^([\w:]+)\.([\w-]+)=(.*)$", listed)

        # Each of these overrides the ones before it.
        sections = ("global", "install", ":env:")
        return {
            name: ast.literal_eval(value)
            for wanted in sections
            for section, name, value in fields
            if section == wanted
        }


def _is_usable(link: str) -> bool:
    return "://" in link or os.path.exists(link)
