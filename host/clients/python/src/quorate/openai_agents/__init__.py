"""Runs an agent of the OpenAI Agents SDK as a workflow. Needs the extra `openai-agents`."""

from importlib.util import find_spec

if not find_spec("agents"):
    raise ModuleNotFoundError(
        "quorate.openai_agents needs the OpenAI Agents SDK;"
        " install the package with its extra `openai-agents`",
        name="agents",
    )

from .._ai.options import StepOptions
from ._runner import run_agent
from ._tools import idempotency_key

__all__ = ["StepOptions", "idempotency_key", "run_agent"]
