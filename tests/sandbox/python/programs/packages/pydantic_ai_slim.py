from pydantic_ai import Agent
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from programs.observe import AsyncValues, Given


def weather(city: str) -> str:
    """Looks up the weather."""
    return f"sunny in {city}"


async def job(given: Given) -> AsyncValues:
    model = OpenAIChatModel("mock", provider=OpenAIProvider(base_url=f"{given.url}/openai"))
    agent = Agent(model, tools=[weather])

    result = await agent.run("What is the weather?")
    yield result.output, [part.part_kind for it in result.all_messages() for part in it.parts]

    async with agent.run_stream("And now?") as stream:
        tokens = [it async for it in stream.stream_text(delta=True, debounce_by=None)]
    yield tokens
