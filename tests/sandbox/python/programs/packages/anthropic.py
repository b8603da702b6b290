import anthropic

from programs.observe import AsyncValues, Given, attempt

REQUEST = {"model": "mock", "max_tokens": 9, "messages": [{"role": "user", "content": "grüß dich"}]}


async def job(given: Given) -> AsyncValues:
    options = {"base_url": f"{given.url}/anthropic", "api_key": given.key}
    client = anthropic.Anthropic(**options)
    yield client.messages.create(**REQUEST).to_dict()
    yield attempt(client.with_options(api_key="wrong").messages.create, **REQUEST)

    async with anthropic.AsyncAnthropic(**options).messages.stream(**REQUEST) as stream:
        yield [text async for text in stream.text_stream]
        yield (await stream.get_final_message()).stop_reason
