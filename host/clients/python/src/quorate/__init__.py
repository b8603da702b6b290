"""Client and worker library for Quorate. Start with `Worker`, `Client` or `AsyncClient`."""

from ._blocking import Client
from ._client import AsyncClient
from ._errors import (
    ConflictError,
    NotFoundError,
    PermanentError,
    QuorateError,
    TaskFailedError,
    TimedOutError,
    UnavailableError,
)
from ._job import Job, RetryLater
from ._lease import Lease, Lock
from ._trace import use_traceparent
from ._values import Broadcast, Change, Entry, Listing, Payload, Reply, Task
from ._worker import Worker

__all__ = [
    "AsyncClient",
    "Broadcast",
    "Change",
    "Client",
    "ConflictError",
    "Entry",
    "Job",
    "Lease",
    "Listing",
    "Lock",
    "NotFoundError",
    "Payload",
    "PermanentError",
    "QuorateError",
    "Reply",
    "RetryLater",
    "Task",
    "TaskFailedError",
    "TimedOutError",
    "UnavailableError",
    "Worker",
    "use_traceparent",
]
