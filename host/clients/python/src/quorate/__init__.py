"""Client and worker library for Quorate. Start with `Worker`, `Client` or `AsyncClient`.

## Values of the wrong type

A value that has no JSON form, such as `NaN` or a set, is an error. An option of the wrong type is an
error that names the option. That includes a duration of `False` or `"25"`, and `deadline=0`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._agents import Agent
    from ._blocking import Client, Session
    from ._client import AsyncClient
    from ._errors import (
        Cancelled,
        ChildFailed,
        ConflictError,
        LockLostError,
        NotFoundError,
        OutputRestartedError,
        PermanentError,
        QuorateError,
        StepFailed,
        SubmitManyError,
        TaskFailedError,
        TimedOutError,
        UnavailableError,
    )
    from ._events import Event
    from ._gossip import GossipEntry, GossipWritten
    from ._job import Job
    from ._lease import Lease, Lock
    from ._queues import Queue
    from ._quotas import Quota, QuotaUsage, Stored
    from ._replay_check import ReplayProblem
    from ._retry_later import RetryLater
    from ._schedules import Schedule
    from ._sessions import AsyncSession, SessionInfo, SessionTicket, SessionTurn
    from ._streams import AsyncStream, Stream
    from ._swarms import Swarm, SwarmLeader, SwarmMember
    from ._tasks import Explanation, OutputChunk, Progress, Retried
    from ._trace import use_traceparent
    from ._values import (
        Broadcast,
        CancelPhase,
        Change,
        Entry,
        FailingStep,
        Listing,
        Payload,
        Reply,
        RunInfo,
        Task,
        Waiting,
        WorkflowSummary,
    )
    from ._worker import Worker
    from ._workflow.code import CodeError, CodeResult
    from ._workflow.results import Child, ChildResult, Handle, Winner
    from ._workflow.state import SessionState
    from ._workflows import GraphTask, JournalEntry, TaskTree, TreeTask

__all__ = [
    "Agent",
    "AsyncClient",
    "AsyncSession",
    "AsyncStream",
    "Broadcast",
    "CancelPhase",
    "Cancelled",
    "Change",
    "Child",
    "ChildFailed",
    "ChildResult",
    "Client",
    "CodeError",
    "CodeResult",
    "ConflictError",
    "Entry",
    "Event",
    "Explanation",
    "FailingStep",
    "GossipEntry",
    "GossipWritten",
    "GraphTask",
    "Handle",
    "Job",
    "JournalEntry",
    "Lease",
    "Listing",
    "Lock",
    "LockLostError",
    "NotFoundError",
    "OutputChunk",
    "OutputRestartedError",
    "Payload",
    "PermanentError",
    "Progress",
    "Queue",
    "QuorateError",
    "Quota",
    "QuotaUsage",
    "ReplayProblem",
    "Reply",
    "Retried",
    "RetryLater",
    "RunInfo",
    "Schedule",
    "Session",
    "SessionInfo",
    "SessionState",
    "SessionTicket",
    "SessionTurn",
    "StepFailed",
    "Stored",
    "Stream",
    "SubmitManyError",
    "Swarm",
    "SwarmLeader",
    "SwarmMember",
    "Task",
    "TaskFailedError",
    "TaskTree",
    "TimedOutError",
    "TreeTask",
    "UnavailableError",
    "Waiting",
    "Winner",
    "Worker",
    "WorkflowSummary",
    "use_traceparent",
]

# Each module is imported on the first use of one of its names. So a worker needs no HTTP client, and
# a client no worker.
_NAMES = {
    "._agents": "Agent",
    "._blocking": "Client Session",
    "._client": "AsyncClient",
    "._errors": (
        "Cancelled ChildFailed ConflictError LockLostError NotFoundError "
        "OutputRestartedError PermanentError QuorateError StepFailed SubmitManyError "
        "TaskFailedError TimedOutError UnavailableError"
    ),
    "._events": "Event",
    "._gossip": "GossipEntry GossipWritten",
    "._job": "Job",
    "._lease": "Lease Lock",
    "._queues": "Queue",
    "._quotas": "Quota QuotaUsage Stored",
    "._replay_check": "ReplayProblem",
    "._retry_later": "RetryLater",
    "._schedules": "Schedule",
    "._sessions": "AsyncSession SessionInfo SessionTicket SessionTurn",
    "._streams": "AsyncStream Stream",
    "._swarms": "Swarm SwarmLeader SwarmMember",
    "._tasks": "Explanation OutputChunk Progress Retried",
    "._trace": "use_traceparent",
    "._values": (
        "Broadcast CancelPhase Change Entry FailingStep "
        "Listing Payload Reply RunInfo Task "
        "Waiting WorkflowSummary"
    ),
    "._worker": "Worker",
    "._workflow.code": "CodeError CodeResult",
    "._workflow.results": "Child ChildResult Handle Winner",
    "._workflow.state": "SessionState",
    "._workflows": "GraphTask JournalEntry TaskTree TreeTask",
}
_MODULES = {name: module for module, names in _NAMES.items() for name in names.split()}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

        value = getattr(import_module(_MODULES[name], __name__), name)
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
