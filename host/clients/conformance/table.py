"""The table of cases. A case runs for every language, unless it says why one cannot express it."""

from collections.abc import Callable
from dataclasses import dataclass

from with_cluster import Cluster

from .trial import Trial

Body = Callable[[Trial], None]
ClusterBody = Callable[[Cluster, list[Trial]], None]

# The ways in which each language runs a handler. Most cases need only the first.
STYLES = {"python": ["def", "async", "process"], "typescript": ["async"], "rust": ["async"]}


@dataclass(frozen=True)
class Case:
    name: str
    body: Body
    each_style: bool
    inexpressible: dict[str, str]


CASES: list[Case] = []
CLUSTER_CASES: dict[str, ClusterBody] = {}


def case(*, each_style: bool = False, **inexpressible: str) -> Callable[[Body], Body]:
    """Adds a case. Any other keyword names a language or style, and says why the case omits it."""

    def add(body: Body) -> Body:
        CASES.append(Case(_name(body), body, each_style, inexpressible))
        return body

    return add


def cluster_case(body: ClusterBody) -> ClusterBody:
    """Adds a case that stops nodes. It runs alone, with one trial for each language."""
    CLUSTER_CASES[_name(body)] = body
    return body


def _name(body: Callable[..., None]) -> str:
    return f"{body.__module__.rpartition('.')[2]}.{body.__name__}"
