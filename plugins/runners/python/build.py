"""Builds the Python runner. Runs in its project's folder, with the tools on PYTHONPATH.

usage: python3 build.py OUTPUT
"""

import importlib
import subprocess
import sys
from pathlib import Path

# componentize-py links every library of this name on the Python path into the component.
LIBRARY = Path("hash_seed.cpython-314-wasm32-wasi.so")


def main(output: str) -> int:
    assemble = importlib.import_module("wasmtime").wat2wasm
    LIBRARY.write_bytes(assemble(Path("hash_seed.wat").read_text()))

    tool = [sys.executable, "-c", "import componentize_py; componentize_py.script()"]
    world = ["--quiet", "--wit-path=wit", "--world=agent"]
    command = [*tool, *world, "componentize", "runner", "--output", output]
    return subprocess.run(command, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
