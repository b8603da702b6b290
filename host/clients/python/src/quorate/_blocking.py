"""The blocking client, which runs the asyncio client on a background thread."""

import asyncio
import functools
import os
import threading
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from typing import Concatenate, ParamSpec, Self, TypeVar

from . import _background, _lease
from ._client import AsyncClient
from ._durations import Duration
from ._events import Event
from ._lease import Lease, Lock
from ._sessions import AsyncSession
from ._streams import AsyncStream, Stream

P = ParamSpec("P")
T = TypeVar("T")


async def _next(items: AsyncGenerator[T, None]) -> list[T]:
    """Returns the next item, which may be `None`, or nothing at the end."""
    try:
        return [await anext(items)]
    except StopAsyncIteration:
        return []


def _close(client: AsyncClient) -> None:
    """Closes a client that was dropped, or is still open when the interpreter exits."""
    if not (loop := _background.started_loop()):
        return

    # The garbage collector may run on the loop's own thread, which cannot wait for itself.
    if threading.current_thread() is threading.main_thread():
        _background.run(client.close())
    else:
        asyncio.run_coroutine_threadsafe(client.close(), loop)


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Awaitable[T]],
) -> Callable[Concatenate["Client", P], T]:
    @functools.wraps(method)
    def wrapper(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _background.run(method(self._client, *args, **kwargs))

    return wrapper


def _iterating(
    method: Callable[Concatenate[AsyncClient, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate["Client", P], Generator[T, None, None]]:
    @functools.wraps(method)
    def wrapper(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return self._iterate(method(self._client, *args, **kwargs))

    return wrapper


def _watching(
    method: Callable[Concatenate[AsyncClient, P], Awaitable[AsyncGenerator[T, None]]],
) -> Callable[Concatenate["Client", P], Generator[T, None, None]]:
    @functools.wraps(method)
    def wrapper(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return self._iterate(_background.run(method(self._client, *args, **kwargs)))

    return wrapper


def _streaming(
    method: Callable[Concatenate[AsyncClient, P], AsyncStream],
) -> Callable[Concatenate["Client", P], Stream]:
    @functools.wraps(method)
    def wrapper(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Stream:
        return Stream(self._iterate(method(self._client, *args, **kwargs)._take()))

    return wrapper


def _in_session(
    method: Callable[Concatenate[AsyncSession, P], Awaitable[T]],
) -> Callable[Concatenate["Session", P], T]:
    @functools.wraps(method)
    def wrapper(self: "Session", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _background.run(method(self._session, *args, **kwargs))

    return wrapper


class Session:
    """The blocking form of `AsyncSession`. Get one from `Client.session`."""

    def __init__(self, _client: "Client", _session: AsyncSession) -> None:
        self.capability = _session.capability
        self.name = _session.name
        self._client = _client
        self._session = _session

    send = _in_session(AsyncSession.send)
    signal = _in_session(AsyncSession.signal)
    stop = _in_session(AsyncSession.stop)
    ticket = _in_session(AsyncSession.ticket)
    state = _in_session(AsyncSession.state)
    info = _in_session(AsyncSession.info)
    configure = _in_session(AsyncSession.configure)
    delete = _in_session(AsyncSession.delete)

    def events(
        self, *, after: int = 0, follow: bool = True, last_turns: int | None = None
    ) -> Generator[Event, None, None]:
        """Iterates over the events of all turns, as `AsyncSession.events` does."""
        events = self._session.events(after=after, follow=follow, last_turns=last_turns)
        return self._client._iterate(events)


class Client:
    """The blocking form of `AsyncClient`, with the same methods. Threads may share one."""

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        timeout: Duration = 30,
    ) -> None:
        """Omitted settings come from the CLI's variables, and then from its context file."""
        self._client = AsyncClient(
            url,
            token=token,
            token_file=token_file,
            ca_cert=ca_cert,
            namespace=namespace,
            timeout=timeout,
        )
        weakref.finalize(self, _close, self._client)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    close = _blocking(AsyncClient.close)
    request = _blocking(AsyncClient.request)
    put_blob = _blocking(AsyncClient.put_blob)
    get_blob = _blocking(AsyncClient.get_blob)

    submit = _blocking(AsyncClient.submit)
    submit_many = _blocking(AsyncClient.submit_many)
    task = _blocking(AsyncClient.task)
    wait = _blocking(AsyncClient.wait)
    result = _blocking(AsyncClient.result)
    run = _blocking(AsyncClient.run)
    follow = _iterating(AsyncClient.follow)
    events = _iterating(AsyncClient.events)
    progress = _blocking(AsyncClient.progress)
    why = _blocking(AsyncClient.why)
    tasks = _iterating(AsyncClient.tasks)
    cancel = _blocking(AsyncClient.cancel)
    cancel_all = _blocking(AsyncClient.cancel_all)
    retry = _blocking(AsyncClient.retry)
    retry_all = _blocking(AsyncClient.retry_all)
    supply_result = _blocking(AsyncClient.supply_result)
    remove = _blocking(AsyncClient.remove)

    signal = _blocking(AsyncClient.signal)
    journal = _blocking(AsyncClient.journal)
    tree = _blocking(AsyncClient.tree)
    submit_graph = _blocking(AsyncClient.submit_graph)

    queues = _blocking(AsyncClient.queues)
    queue = _blocking(AsyncClient.queue)
    pause_queue = _blocking(AsyncClient.pause_queue)
    resume_queue = _blocking(AsyncClient.resume_queue)
    set_quota = _blocking(AsyncClient.set_quota)
    quotas = _blocking(AsyncClient.quotas)
    quota = _blocking(AsyncClient.quota)
    remove_quota = _blocking(AsyncClient.remove_quota)
    add_schedule = _blocking(AsyncClient.add_schedule)
    schedules = _blocking(AsyncClient.schedules)
    schedule = _blocking(AsyncClient.schedule)
    pause_schedule = _blocking(AsyncClient.pause_schedule)
    resume_schedule = _blocking(AsyncClient.resume_schedule)
    remove_schedule = _blocking(AsyncClient.remove_schedule)

    call = _blocking(AsyncClient.call)
    stream = _streaming(AsyncClient.stream)
    broadcast = _blocking(AsyncClient.broadcast)
    call_leader = _blocking(AsyncClient.call_leader)
    agents = _blocking(AsyncClient.agents)
    swarm = _blocking(AsyncClient.swarm)
    swarm_leader = _blocking(AsyncClient.swarm_leader)
    watch_swarm_leader = _watching(AsyncClient.watch_swarm_leader)

    gossip_get = _blocking(AsyncClient.gossip_get)
    gossip_put = _blocking(AsyncClient.gossip_put)
    gossip_delete = _blocking(AsyncClient.gossip_delete)
    gossip_keys = _blocking(AsyncClient.gossip_keys)
    gossip_watch = _watching(AsyncClient.gossip_watch)

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    keys = _blocking(AsyncClient.keys)
    txn = _blocking(AsyncClient.txn)
    watch = _watching(AsyncClient.watch)

    sessions = _iterating(AsyncClient.sessions)

    def session(
        self,
        capability: str,
        name: str,
        *,
        idle_expiry: Duration | None = None,
        event_retention: Duration | None = None,
    ) -> Session:
        """Returns a session's handle, without a request, as `AsyncClient.session` does."""
        session = self._client.session(
            capability, name, idle_expiry=idle_expiry, event_retention=event_retention
        )
        return Session(self, session)

    def lease(self, partition_key: str, *, ttl: Duration = 10) -> AbstractContextManager[Lease]:
        """Keeps a lease alive during a `with` block, and then revokes it."""
        return self._hold(self._client.lease(partition_key, ttl=ttl))

    def lock(
        self, name: str, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractContextManager[Lock]:
        """Holds a lock during a `with` block. Waits for it for at most `timeout`.

        Waiters get the lock in order of arrival, however long they wait, and also across a
        failover. If the lock was lost, the block raises `LockLostError` when it ends. In a workflow,
        hold a lock inside one step: a step, child or wait under a lock pauses the run.
        """
        return self._lock(name, ttl, timeout)

    # These are methods so that a watch or a lock keeps its client from being closed.

    def _iterate(self, items: AsyncGenerator[T, None]) -> Generator[T, None, None]:
        # The event loop closes `items` when it is dropped.
        while step := _background.run(_next(items)):
            yield step[0]

    @contextmanager
    def _hold(self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        value = _background.run(manager.__aenter__())
        try:
            yield value
        finally:
            _background.run(manager.__aexit__(None, None, None))

    @contextmanager
    def _lock(self, name: str, ttl: Duration, timeout: Duration | None) -> Iterator[Lock]:
        acquiring = _lease.acquire(self._client._http, name, ttl, timeout)
        with self._hold(acquiring) as held, _lease.guarding(name, held, None):
            yield held
