"""The policy. README.md lists what it can read and define."""

from __future__ import annotations

from routing import Endpoint, Inputs, Work

# The optional inputs, such as `metrics=True` or `attributes=["body:/model"]`.
inputs = Inputs()


def score(work: Work, endpoint: Endpoint) -> float | None:
    """The lowest score wins, and None excludes the endpoint."""
    return endpoint.in_flight
