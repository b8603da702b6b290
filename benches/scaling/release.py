"""A binary, together with the TypeScript client of the commit that it was built from."""

import asyncio
import json
import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE, check_call, check_output

from cluster import Cluster

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]

Figures = dict[str, float]


@dataclass(frozen=True)
class Release:
    binary: Path
    commit: str

    @classmethod
    def of(cls, binary: Path) -> "Release":
        version = check_output([binary.resolve(), "--version"], text=True)
        commit = re.search(r"commit ([0-9a-f]{7,})", version)
        if not commit:
            raise SystemExit(f"{binary} does not name its commit; build it in a git checkout")
        return cls(binary, commit[1])

    async def run_client(self, cluster: Cluster, case: str, size: int) -> Figures:
        """Runs one case of client.mjs."""
        program = shutil.copy(HERE / "client.mjs", self._install_client())
        connection = {"QUORATE_URL": cluster.url, "QUORATE_TOKEN": cluster.token}
        environment = {"PATH": os.environ["PATH"], "HOME": str(cluster.data), **connection}
        node = await asyncio.create_subprocess_exec(
            "node", program, case, str(size), stdout=PIPE, env=environment
        )
        try:
            output, _ = await node.communicate()
        finally:
            if node.returncode is None:
                node.kill()

        if node.returncode:
            raise RuntimeError(f"the client of {self.commit} failed in `{case}`")
        return {name: float(value) for name, value in json.loads(output).items()}

    def _install_client(self) -> Path:
        folder = ROOT / "target/peers/clients" / self.commit
        package = folder / "node_modules/quorate"
        if not (package / "package.json").exists():
            package.mkdir(parents=True, exist_ok=True)
            paths = ["Cargo.toml", "LICENSE", "host"]
            source = check_output(["git", "archive", self.commit, *paths], cwd=ROOT)
            check_output(["tar", "-x"], input=source, cwd=folder)

            check_call([folder / "host/clients/build", folder, "typescript"])
            (packed,) = folder.glob("quorate-*.tgz")
            check_call(["tar", "-xf", packed, "--strip-components", "1"], cwd=package)
        return folder
