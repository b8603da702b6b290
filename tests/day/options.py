"""The settings of a run."""

import argparse
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = ROOT / "tests/day/programs"


@dataclass(frozen=True)
class Options:
    binary: Path
    clients: Path
    cache: Path
    seed: int
    seconds: float
    rolling: bool
    only: list[str]
    hang_limit: float
    keep: bool

    @property
    def stream_seconds(self) -> float:
        """Both exceed the five seconds that a stopping node gives any request without a drain."""
        return 30 if self.rolling else 6

    @property
    def shards(self) -> int:
        return 1 if self.seed % 2 else 2


def parse() -> Options:
    parser = argparse.ArgumentParser(prog="tests/day/check")
    add = parser.add_argument
    for flag in ("--binary", "--clients", "--cache"):
        add(flag, type=lambda path: Path(path).resolve(), required=True, help=argparse.SUPPRESS)

    add("--seed", type=int, default=1, help="chooses the schedule; an even seed has two shards")
    add("--seconds", type=float, default=120, help="the time over which the events are spread")
    add("--rolling", action="store_true", help="restart everything under 30-second streams instead")
    add("--only", nargs="+", default=[], metavar="TEXT", help="run the events with such a name")
    add("--hang-limit", type=float, default=180, help="the seconds after which a wait is a hang")
    add("--keep", action="store_true", help="keep the logs of a run that passes too")
    return Options(**vars(parser.parse_args()))
