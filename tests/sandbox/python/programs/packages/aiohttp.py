import aiohttp

from programs.observe import AsyncValues, Given


async def job(given: Given) -> AsyncValues:
    async with aiohttp.ClientSession(given.url) as session:
        async with session.post("/web/echo", json={"text": "é"}, params={"a": "1"}) as response:
            yield response.status, await response.json()
        async with session.get("/web/lines") as response:
            yield [line async for line in response.content]
