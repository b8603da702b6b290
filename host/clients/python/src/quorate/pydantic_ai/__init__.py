"""Runs a Pydantic AI agent as a workflow. Needs the extra `pydantic-ai`."""

from importlib.util import find_spec

if not find_spec("pydantic_ai"):
    raise ModuleNotFoundError(
        "quorate.pydantic_ai needs Pydantic AI; install the package with its extra `pydantic-ai`",
        name="pydantic_ai",
    )

from .._ai.options import StepOptions
from ._durability import QuorateDurability
from ._run import run_agent

__all__ = ["QuorateDurability", "StepOptions", "run_agent"]
