import openai

from programs.observe import AsyncValues, Given, attempt

REQUEST = {"model": "mock", "messages": [{"role": "user", "content": "grüß dich"}]}


async def job(given: Given) -> AsyncValues:
    # The clients take their key from the environment.
    client = openai.OpenAI(base_url=f"{given.url}/openai")
    yield client.chat.completions.create(**REQUEST).to_dict()
    yield [it.to_dict() for it in client.chat.completions.create(**REQUEST, stream=True)]
    yield attempt(client.with_options(api_key="wrong").chat.completions.create, **REQUEST)

    async with openai.AsyncOpenAI(base_url=f"{given.url}/openai") as client:
        stream = await client.chat.completions.create(**REQUEST, stream=True)
        yield [it.choices[0].delta.content async for it in stream]
