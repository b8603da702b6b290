"""A LangGraph checkpointer, and a way to run a graph in a task. Needs the extra `langgraph`."""

from importlib.util import find_spec

if not find_spec("langgraph"):
    raise ModuleNotFoundError(
        "quorate.langgraph needs LangGraph; install the package with its extra `langgraph`",
        name="langgraph",
    )

from ._saver import QuorateSaver
from ._tasks import run_graph

__all__ = ["QuorateSaver", "run_graph"]
