"""The table of cases. A case runs for every language, unless it says why one cannot express it."""

from collections.abc import Callable
from dataclasses import dataclass

from with_cluster import Cluster

from .trial import Subject, Trial

Body = Callable[[Trial], None]
ClusterBody = Callable[[Cluster, list[Trial]], None]

# The ways in which each language runs a handler. Most cases need only the first.
STYLES = {"python": ["def", "async", "process"], "typescript": ["async"], "rust": ["async"]}
HOSTED_STYLES = {"python": ["def", "async"], "typescript": ["async"]}

# The common reasons why a case does not apply to a hosted worker.
NO_NETWORK = "the sandbox reaches its own node in process, so no proxy comes between"
NO_POLLS = "the node hands the sandbox its work, without a registration or polls"
NO_BATCHES = "an instance runs one job, and the node renews its lease"
NO_PROCESS = "a hosted worker has no process, signals or children"
NO_CREDENTIALS = "a hosted worker has no token or certificate"
NEVER_STAYS_STUCK = "the node drops a stuck instance; see the cases in `sandbox`"


@dataclass(frozen=True)
class Case:
    name: str
    body: Body
    each_style: bool
    inexpressible: dict[str, str]
    is_only_hosted: bool = False

    def reason_to_omit(self, subject: Subject) -> str | None:
        traits = [subject.language, subject.style, *(["hosted"] if subject.is_hosted else [])]
        return next((self.inexpressible[one] for one in traits if one in self.inexpressible), None)


CASES: list[Case] = []
CLUSTER_CASES: dict[str, ClusterBody] = {}


def case(*, each_style: bool = False, **inexpressible: str) -> Callable[[Body], Body]:
    """Adds a case. Any other keyword names a language, a style or `hosted`, and says why not."""

    def add(body: Body) -> Body:
        CASES.append(Case(_name(body), body, each_style, inexpressible))
        return body

    return add


def hosted_case(body: Body) -> Body:
    """Adds a case about the sandbox itself, for each style."""
    CASES.append(Case(_name(body), body, each_style=True, inexpressible={}, is_only_hosted=True))
    return body


def cluster_case(body: ClusterBody) -> ClusterBody:
    """Adds a case that stops nodes. It runs alone, with one external worker for each language."""
    CLUSTER_CASES[_name(body)] = body
    return body


def _name(body: Callable[..., None]) -> str:
    return f"{body.__module__.rpartition('.')[2]}.{body.__name__}"
