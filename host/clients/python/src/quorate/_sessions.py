"""The client's side of sessions."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator, Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Self, Unpack

from ._durations import Duration, from_microseconds, invalid, milliseconds
from ._errors import NotFoundError, QuorateError, TimedOutError
from ._events import Event, read_events
from ._stored import companions
from ._stored.unpacking import Unpacker
from ._submissions import Submissions
from ._task_fields import SubmitOptions, task_fields
from ._transport import segment
from ._typed import decoder
from ._values import encode, is_count, shaped, without_none

# Seconds for which a node may work through the turns of a session that it deletes.
_DELETE_WAIT = 10.0

# Seconds for which a node holds a signal whose turn has yet to begin the wait.
_SIGNAL_WAIT = 2.0


@dataclass(frozen=True)
class SessionTurn:
    """A turn. `at` is the time at which it ended, or else at which it is due."""

    id: str
    state: str
    at: datetime
    error: str | None

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        at = from_microseconds(record["at"])
        return cls(record["task"], record["state"], at, record.get("error"))


@dataclass(frozen=True)
class SessionInfo:
    """A session's settings and sizes, its `current` turn, and the signals that this turn `awaits`.

    The events after `offset` belong to turns that have not ended. `turns` has the recent and the
    next turns. In a listing, `awaits` and `turns` are empty. An `event_retention` of 0 means that
    the events last as long as the session.
    """

    capability: str
    name: str
    created: datetime
    active: datetime
    idle_expiry: timedelta | None
    event_retention: timedelta
    state_keys: int
    state_bytes: int
    ended_turns: int
    open_turns: int
    current: str | None
    offset: int
    awaits: list[str]
    turns: list[SessionTurn]
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        idle_ms = record.get("idle_ms")
        return cls(
            capability=record["capability"],
            name=record["name"],
            created=from_microseconds(record["created"]),
            active=from_microseconds(record["active"]),
            idle_expiry=timedelta(milliseconds=idle_ms) if idle_ms else None,
            event_retention=timedelta(milliseconds=record["events_ms"]),
            state_keys=record["state_keys"],
            state_bytes=record["state_bytes"],
            ended_turns=record["ended_turns"],
            open_turns=record["open_turns"],
            current=record.get("current"),
            offset=record["offset"],
            awaits=record.get("awaits", []),
            turns=[SessionTurn.parse(turn) for turn in record.get("turns", [])],
            record=record,
        )

    @property
    def status(self) -> str:
        """`idle`, `queued`, `running`, `waiting`, `retrying`, `paused` or `stopping`."""
        status: str = self.record["status"]
        return status


@dataclass(frozen=True)
class SessionTicket:
    """Lets a browser use one session until `expires`. It sends `token` as a bearer token."""

    token: str = field(repr=False)
    expires: datetime

    @classmethod
    def _parse(cls, record: Any) -> Self:
        shaped(record, token=str, expires=int)
        return cls(record["token"], from_microseconds(record["expires"]))


class AsyncSession:
    """A name, some state, and an ordered line of turns. Get one from `AsyncClient.session`."""

    def __init__(
        self, _client: Submissions, _capability: str, _name: str, _settings: dict[str, int]
    ) -> None:
        self.capability = _capability
        self.name = _name
        self._client = _client
        self._http = _client._http
        self._settings = _settings

    @property
    def _path(self) -> str:
        """Raises for a name that no URL can hold. `send` needs no path."""
        return f"/v1/sessions/{segment(self.capability)}/{segment(self.name)}"

    async def send(
        self, message: object = None, *, key: str | None = None, **options: Unpack[SubmitOptions]
    ) -> str:
        """Sends a message with the options of `submit`, and returns the task id of its turn."""
        spec = task_fields(self.capability, options)
        spec["session"] = self.name
        if self._settings:
            spec["session_settings"] = self._settings | spec.get("session_settings", {})
        return await self._client._submit(spec, message, key)

    async def signal(self, name: str, value: object = None, *, turn: str | None = None) -> str:
        """Sends a signal to the current turn, and returns that turn's id.

        Raises `ConflictError` unless the turn awaits the signal. Pass the `turn` that it is meant
        for, so that a late repeat cannot reach the next one.
        """
        payload = await self._client._store(encode(value)[0])
        return await self._http.json(
            "POST",
            f"{self._path}/signal",
            lambda answer: str(shaped(answer, turn=str)["turn"]),
            without_none(name=name, value=payload, turn=turn),
            query=self._client._scope(),
            once=True,
            wait=_SIGNAL_WAIT,
        )

    async def stop(self, *, turn: str | None = None) -> str | None:
        """Stops the current turn, or the given one. Returns its id, or `None` if it has ended.

        The turn's interruptible steps are aborted, its other steps finish, and its handler gets
        `Cancelled`. Pass the `turn` that the user saw, so that a late stop cannot reach the next one.
        """
        if not isinstance(turn, str | None):
            raise invalid("turn", "a task's id", turn)
        return await self._http.json(
            "POST",
            f"{self._path}/stop",
            _stopped_turn,
            without_none(turn=turn),
            query=self._client._scope(),
            once=True,
        )

    async def ticket(
        self,
        *,
        ttl: Duration = "1h",
        allow: Iterable[str] = ("events",),
        signals: Iterable[str] = (),
    ) -> SessionTicket:
        """Returns a ticket, with which a browser can use this session and nothing else.

        `allow` has any of `events`, `queued`, `send` and `stop`. `queued` needs `events`, and shows
        the messages of unfinished turns from any sender. `signals` names the signals that the
        holder may send. The ticket ends after `ttl`, which is a day at most, or with this client's
        token.
        """
        body = without_none(
            ttl_ms=milliseconds("ttl", ttl),
            allow=_names("allow", allow),
            signals=_names("signals", signals),
        )
        path = f"{self._path}/tickets"
        scope = self._client._scope()
        return await self._http.json("POST", path, SessionTicket._parse, body, query=scope)

    async def state(
        self,
        key: str | None = None,
        default: object = None,
        *,
        returns: object = None,
        last: int | None = None,
    ) -> Any:
        """Reads one value as the ended turns left it, or without a `key` a dict of them all.

        A value comes back as it was set, except that an instance of a class which this program has
        not loaded becomes a dict. `returns` converts each value to that type. A session that does
        not exist has no values.

        With `last`, the value must be a list, and only that many items from its end are read.
        """
        if not isinstance(key, str | None):
            raise invalid("key", "a string", key)
        if not (last is None or is_count(last)):
            raise invalid("last", "an integer of 0 or more", last)
        if last is not None and key is None:
            raise QuorateError("`last` needs the `key` of a list", "invalid")
        decode = decoder(Any if returns is None else returns, is_stored=True)

        payloads = await self._payloads(key, last)
        values = {}
        for name, payload in payloads.items():
            if name.startswith(companions.PREFIX):
                continue
            data = await self._client._load(payload)
            types = payloads.get(companions.key_of(name))
            companion = await self._client._load(types) if types else None

            try:
                form = json.loads(data)
                if last is None:
                    values[name] = decode(companions.restore(Unpacker(), form, companion))
                else:
                    values[name] = decode(
                        companions.restore_items(Unpacker(), form, companion, last)
                    )
            except ValueError as error:
                detail = f"cannot decode the state's value {name!r}: {error}"
                raise QuorateError(detail, "invalid") from None
        return values if key is None else values.get(key, default)

    def events(
        self, *, after: int = 0, follow: bool = True, last_turns: int | None = None
    ) -> AsyncGenerator[Event, None]:
        """Iterates over the events of all turns, and resumes at any node.

        `after=0` starts at the oldest event that is kept. Without `follow`, the iteration ends at
        the latest event. An offset that has expired raises an error of the kind `compacted`.

        `last_turns` starts with that many ended turns, up to 40, unless `after` has an offset.
        """
        path = f"{self._path}/events"
        return read_events(self._http, path, self._client._scope(), after, follow, last_turns)

    async def info(self) -> SessionInfo:
        """Reads the session. Raises `NotFoundError` before its first message."""
        scope = self._client._scope()
        return await self._http.json("GET", self._path, SessionInfo.parse, query=scope)

    async def configure(
        self, *, idle_expiry: Duration | None = None, event_retention: Duration | None = None
    ) -> None:
        """Changes the given settings of an existing session. A setting of 0 means no limit."""
        changes = _settings(idle_expiry, event_retention)
        scope = self._client._scope()
        await self._http.command("POST", f"{self._path}/settings", changes, query=scope, once=True)

        # Otherwise the next message would undo the change.
        self._settings = {name: changes.get(name, old) for name, old in self._settings.items()}

    async def delete(self, *, force: bool = False) -> None:
        """Deletes the state, the events, and the turns with their descendants.

        Unfinished ones are a conflict, unless `force` cancels them.
        """
        query = self._client._scope(force=bool(force))
        await self._http.command("DELETE", self._path, query=query, once=True, wait=_DELETE_WAIT)

    async def _payloads(self, key: str | None = None, last: int | None = None) -> dict[str, Any]:
        """Reads all values, or one with its companion."""
        read = self._read_pages if key is None else partial(self._read_key, key, last)
        deadline = time.monotonic() + self._http.timeout
        try:
            while (payloads := await read()) is None:
                if time.monotonic() > deadline:
                    advice = "; read one key at a time" if key is None else ""
                    detail = f"the state changes faster than it can be read{advice}"
                    raise TimedOutError(detail, "timeout")
        except NotFoundError:
            return {}
        return payloads

    async def _read_page(self, **query: Any) -> dict[str, Any]:
        scope = self._client._scope(**query)
        return await self._http.json("GET", f"{self._path}/state", state_page, query=scope)

    async def _read_key(
        self, key: str, last: int | None, *, has_types: bool = False
    ) -> dict[str, Any] | None:
        """Returns `None` if a turn has ended between the reads of the value and its companion."""
        count = companions.with_context(last) if has_types else last
        value, types = await asyncio.gather(
            self._read_page(key=key, last=count),
            self._read_page(key=companions.key_of(key), last=last),
        )

        if types["values"] and last and not has_types:
            return await self._read_key(key, last, has_types=True)
        return value["values"] | types["values"] if value["offset"] == types["offset"] else None

    async def _read_pages(self) -> dict[str, Any] | None:
        """Returns `None` if a turn has ended between two pages."""
        first = page = await self._read_page()

        payloads = dict(first["values"])
        while cursor := page.get("cursor"):
            page = await self._read_page(cursor=cursor)
            if page["offset"] != first["offset"]:
                return None
            payloads |= page["values"]
        return payloads


class Sessions(Submissions):
    def session(
        self,
        capability: str,
        name: str,
        *,
        idle_expiry: Duration | None = None,
        event_retention: Duration | None = None,
    ) -> AsyncSession:
        """Returns a session's handle, without a request. The session exists from its first message.

        The settings go with each message. The session is deleted after `idle_expiry` without an
        unfinished turn, and keeps its events for `event_retention`. By default, nothing expires.
        """
        if not isinstance(capability, str):
            raise invalid("capability", "a string", capability)
        if not isinstance(name, str):
            raise invalid("name", "a string", name)
        if not (capability and name):
            raise QuorateError("a name or key cannot be empty", "invalid")
        return AsyncSession(self, capability, name, _settings(idle_expiry, event_retention))

    def sessions(
        self, capability: str | None = None, *, search: str | None = None
    ) -> AsyncGenerator[SessionInfo, None]:
        """Iterates over the sessions, by capability and name.

        `search` selects the names that contain this text, ignoring case.
        """
        if not isinstance(search, str | None):
            raise invalid("search", "a string", search)
        query: dict[str, Any] = {"capability": capability, "search": search or None}
        return self._pages("/v1/sessions", "sessions", SessionInfo.parse, **query)


def _names(option: str, names: object) -> list[str]:
    # A string is iterable too, and would name each of its characters.
    if isinstance(names, Iterable) and not isinstance(names, str):
        listed = list(names)
        if all(isinstance(name, str) for name in listed):
            return listed
    raise invalid(option, "a list of strings", names)


def _stopped_turn(answer: Any) -> str | None:
    turn = shaped(answer).get("turn")
    return None if turn is None else str(turn)


def state_page(answer: Any) -> dict[str, Any]:
    return shaped(answer, values=dict, offset=int)


def _settings(idle_expiry: Duration | None, event_retention: Duration | None) -> dict[str, int]:
    return without_none(
        idle_ms=milliseconds("idle_expiry", idle_expiry),
        events_ms=milliseconds("event_retention", event_retention),
    )
