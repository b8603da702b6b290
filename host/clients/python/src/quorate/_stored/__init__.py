"""Stores the results of steps and the values of a session's state, so that they come back equal.

A value is stored as JSON. If JSON alone would lose something, a *shape* beside it says how to
restore the value. `docs/reference/value-types.md` specifies the notation.
"""
