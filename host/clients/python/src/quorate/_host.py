"""Lets another program run a worker's handlers in place of the worker. A node's sandbox does that."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Protocol

from ._execution import Served
from ._link import Json


@dataclass(frozen=True, eq=False)
class Declaration:
    """What a program has said about a worker. Handlers that it adds later show up here too."""

    handlers: Mapping[str, Served]
    # The capabilities that have `process=True`.
    in_processes: Collection[str]
    registration: Json
    profile: Json
    # The arguments that the program has set, of those that concern the worker's own process.
    process_options: Collection[str]


class Host(Protocol):
    def add(self, worker: Declaration) -> None:
        """Gets each new worker."""

    def run(self, worker: Declaration) -> None:
        """Takes the place of `Worker.run`."""

    async def serve(self, worker: Declaration) -> None:
        """Takes the place of `Worker.serve`."""


# The host sets this before it loads the program.
current: Host | None = None
