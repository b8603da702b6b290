from typing import TypedDict

from langgraph.graph import END, START, StateGraph

from programs.observe import AsyncValues, Given


class State(TypedDict):
    count: int


async def job(given: Given) -> AsyncValues:
    builder = StateGraph(State)
    builder.add_node("double", lambda state: {"count": state["count"] * 2})
    builder.add_edge(START, "double")
    builder.add_conditional_edges("double", lambda state: END if state["count"] > 9 else "double")

    graph = builder.compile()
    yield graph.invoke({"count": 1})
    yield [update async for update in graph.astream({"count": 3})]
