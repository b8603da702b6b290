"""Starts and stops workers and proxies in the ways that the manual prescribes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .mocks import ModelServer, Trouble
from .processes import Command, Process
from .site import Site


@dataclass(frozen=True)
class Release:
    # The program reports it. The worker's own version is the default, which follows from the code.
    version: str
    env: Mapping[str, str]


class Fleet:
    """The replicas of one worker program, which serves the namespace of the same name.

    The second word of `command` is the program's file.
    """

    def __init__(
        self, site: Site, name: str, command: Command, env: Mapping[str, str] | None = None
    ) -> None:
        self.name = name
        self._site = site
        self._command = command
        self._env = env or {}
        self._replicas: list[Process] = []
        # What new replicas run.
        self.release = self.new_release()

    def new_release(self, **env: str) -> Release:
        return Release(f"v{next(self._site.numbers)}", env)

    async def scale_up(self) -> None:
        site = self._site
        env = {**site.env(self.name), **self._env, **self.release.env}
        env["VERSION"] = self.release.version
        replica = await site.processes.start(self.name, self._released_command(), env)
        self._replicas.append(replica)

        async def is_registered() -> bool:
            replica.check_running()
            listing = await site.client(self.name).request("GET", "/v1/agents", namespace=self.name)
            # A worker's default name has its process id.
            return any(f"-{replica.child.pid}-" in it["spec"]["name"] for it in listing["agents"])

        await site.waits.until(f"the registration of {replica.name}", is_registered)

    def _released_command(self) -> Command:
        """Runs a copy of the program that ends with the name of the release."""
        interpreter, file, *arguments = self._command
        program = Path(file)
        folder = self._site.home / "releases" / self.name / self.release.version
        copy = folder / program.name

        if not copy.exists():
            folder.mkdir(parents=True)
            copy.write_text(f'{program.read_text()}"{self.release.version}"\n')
            if (packages := program.with_name("node_modules")).exists():
                (folder / packages.name).symlink_to(packages)
        return [interpreter, copy, *arguments]

    async def scale_down(self) -> None:
        await self._site.processes.terminate(self._replicas.pop(0))

    async def deploy(self, release: Release | None = None) -> None:
        """Starts each successor first, as docs/guides/running-handlers.md says."""
        self.release = release or self.new_release()
        for _ in range(len(self._replicas)):
            await self.scale_up()
            await self.scale_down()


class Proxy:
    """A model server, and the `agent proxy` beside it."""

    def __init__(
        self, site: Site, name: str, models: Sequence[str], trouble: Trouble | None = None
    ) -> None:
        self.name = name
        self.server = ModelServer(name, models, trouble, site.model, site.verdict, site.closing)
        self._site = site

    async def start(self) -> None:
        self.upstream = await self._site.serve(self.server.complete)
        await self._attach()

    async def restart(self) -> None:
        """Waits for the exit first, as docs/guides/http-servers.md says."""
        await self._site.processes.terminate(self._process)
        await self._attach()

    async def _attach(self) -> None:
        site = self._site
        command = [str(site.options.binary), "agent", "proxy", self.upstream, "--capability", "llm"]
        command += ["--name", self.name]
        command += ["--label", f"model={','.join(self.server.models)}", "--retry-on", "429"]

        self._process: Process = await site.processes.start(self.name, command, site.env("default"))
        await site.waits.until(f"the start of {self.name}", self._process.has_printed, 0.1)
