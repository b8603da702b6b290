"""The web server, which serves the page and issues tickets.

It keeps no state, and has no login: anyone can open any chat.
The page talks to the cluster directly, so the nodes must allow its origin:

    QUORATE_API_ALLOWED_ORIGINS=http://localhost:8000,http://127.0.0.1:8000 quorate dev
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

from fastapi import FastAPI, Query, Request
from fastapi.responses import FileResponse, PlainTextResponse

from quorate import AsyncClient, QuorateError

TICKET_TTL = os.environ.get("TICKET_TTL", "15m")

client = AsyncClient()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.get("/session.js")
async def script() -> FileResponse:
    return FileResponse(Path(__file__).with_name("session.js"))


@app.post("/chats/{name}/ticket")
async def ticket(
    name: str, approval: Annotated[str | None, Query(pattern="^approve-")] = None
) -> dict[str, object]:
    """Returns a ticket for the chat, or for one of its approvals, and the URLs that take it."""
    # With a login, check here that the chat belongs to the user.
    session = client.session("chat", name)
    if approval:
        # Each approval has its own signal, whose name is unknown until the agent asks.
        issued = await session.ticket(ttl=TICKET_TTL, allow=[], signals=[approval])
    else:
        # `queued` shows every unfinished message. This server sends none of its own.
        issued = await session.ticket(ttl=TICKET_TTL, allow=["events", "queued", "send", "stop"])

    # Behind a proxy, return the proxy's URL instead of the nodes'.
    members = (await client.request("GET", "/v1/members"))["members"]
    path = f"/v1/sessions/chat/{quote(name, safe='')}"
    urls = [member["api"] + path for member in members if member.get("api")]
    return {"token": issued.token, "urls": urls}


@app.exception_handler(QuorateError)
async def refused(request: Request, error: QuorateError) -> PlainTextResponse:
    return PlainTextResponse(str(error), error.status or 503)
