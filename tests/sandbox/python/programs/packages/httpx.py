import httpx

from programs.observe import AsyncValues, Given, attempt, attempt_async


async def job(given: Given) -> AsyncValues:
    with httpx.Client(base_url=f"{given.url}/web", follow_redirects=True) as client:
        yield client.post("/echo", json={"text": "é"}, params={"a": "1"}, auth=("a", "b")).json()
        yield (
            client.get("/redirect/302").json(),
            client.get("/gzip").text,
            client.get("/latin1").text,
        )
        yield attempt(client.get("/status/500").raise_for_status)
        yield attempt(client.get, "/silent", timeout=0.2)

    async with httpx.AsyncClient(base_url=f"{given.url}/web") as client:
        async with client.stream("GET", "/lines") as response:
            yield [line async for line in response.aiter_lines()]
        yield dict((await client.get("/cookies")).cookies)
        yield await attempt_async(client.get("/silent", timeout=0.2))
