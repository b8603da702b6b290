from langchain_core.language_models import FakeListChatModel
from langchain_core.output_parsers import JsonOutputParser
from langchain_core.prompts import ChatPromptTemplate
from langchain_core.tools import tool

from programs.observe import AsyncValues, Given


@tool
def weather(city: str) -> str:
    """Looks up the weather."""
    return f"sunny in {city}"


async def job(given: Given) -> AsyncValues:
    prompt = ChatPromptTemplate.from_messages([("system", "Be brief."), ("user", "{question}")])
    chain = prompt | FakeListChatModel(responses=['{"city": "Paris"}']) | JsonOutputParser()
    yield prompt.format(question="Where?"), chain.invoke({"question": "Where?"})
    yield [it async for it in chain.astream({"question": "Where?"})]
    yield weather.args, await (chain | weather).ainvoke({"question": "Where?"})
