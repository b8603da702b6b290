import httpx2
from mcp import ClientSession
from mcp.client.streamable_http import streamable_http_client

from programs.observe import AsyncValues, Given


async def job(given: Given) -> AsyncValues:
    async with (
        httpx2.AsyncClient(headers={"authorization": f"Bearer {given.key}"}) as http,
        streamable_http_client(f"{given.url}/mcp", http_client=http) as (reader, writer),
        ClientSession(reader, writer) as session,
    ):
        await session.initialize()
        listed = await session.list_tools()
        result = await session.call_tool("add", {"a": 2, "b": 3})
    yield [it.name for it in listed.tools], result.content[0].text
