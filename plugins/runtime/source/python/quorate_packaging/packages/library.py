"""The metadata of the client library, whose code always comes from the binary."""

import re
import zipfile
from collections.abc import Iterable
from pathlib import Path

NAME = "quorate"
# Its only dependency, of which the sandbox has a stand-in.
TRANSPORT = "aiohttp"
# As in the library's pyproject.toml.
EXTRAS = {
    "opentelemetry": ["opentelemetry-api>=1.20"],
    "langgraph": ["langgraph>=1.3.6,<2"],
    "openai-agents": ["openai-agents>=0.30,<0.31"],
    "pydantic-ai": ["pydantic-ai-slim>=2.85,<3"],
}


def metadata(version: str) -> dict[str, str]:
    """The files of its `.dist-info`, by their paths."""
    lines = ["Metadata-Version: 2.1", f"Name: {NAME}", f"Version: {version}"]
    for extra, requirements in EXTRAS.items():
        lines.append(f"Provides-Extra: {extra}")
        lines += [f"Requires-Dist: {one}; extra == '{extra}'" for one in requirements]

    folder = f"{NAME}-{version}.dist-info"
    return {
        f"{folder}/METADATA": "\n".join(lines) + "\n",
        f"{folder}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{folder}/RECORD": "",
    }


def write_wheel(folder: Path, version: str) -> Path:
    """Writes a wheel without code, so that a resolver asks no index about the library."""
    wheel = folder / f"{NAME}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, text in metadata(version).items():
            archive.writestr(name, text)
    return wheel


def extras_in(texts: Iterable[str]) -> str:
    """The extras that some texts put after the library's name or after a path, with commas."""
    mention = rf"(?i)(?:(?<![\w-]){NAME}\s*|/[^\s\[]*|\.whl)\[([\w\s,-]*)\]"
    listed = ",".join(re.findall(mention, "\n".join(texts)))
    return ",".join(extra for extra in EXTRAS if extra in listed.lower().replace("_", "-"))
