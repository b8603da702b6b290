"""The web server. It keeps no state, and has no login: anyone can open any chat."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header, Request
from fastapi.responses import FileResponse, PlainTextResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

from quorate import AsyncClient, NotFoundError, QuorateError

client = AsyncClient()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.post("/chats/{name}/messages")
async def send(name: str, text: Annotated[str, Body(max_length=4000)]) -> str:
    return await client.session("chat", name).send(text)


@app.post("/chats/{name}/stop")
async def stop(name: str, turn: str | None = None) -> str | None:
    return await client.session("chat", name).stop(turn=turn)


@app.get("/chats/{name}/status")
async def status(name: str) -> dict[str, str | None]:
    try:
        info = await client.session("chat", name).info()
    except NotFoundError:
        return {"status": "idle", "turn": None}
    return {"status": info.status, "turn": info.current}


@app.post("/chats/{name}/approvals/{signal}")
async def decide(name: str, signal: str, turn: str, approved: Annotated[bool, Body()]) -> None:
    await client.session("chat", name).signal(signal, approved, turn=turn)


@app.get("/chats/{name}/events", response_class=EventSourceResponse)
async def events(
    name: str, last_event_id: Annotated[int, Header()] = 0
) -> AsyncIterator[ServerSentEvent]:
    async for event in client.session("chat", name).events(after=last_event_id):
        # `event.error` has a traceback, which is not for the customer.
        shown = {key: getattr(event, key) for key in ("offset", "kind", "task", "dropped", "state")}
        yield ServerSentEvent(id=str(event.offset), data=shown | {"data": event.json()})


@app.exception_handler(QuorateError)
async def refused(request: Request, error: QuorateError) -> PlainTextResponse:
    return PlainTextResponse(str(error), error.status or 503)
