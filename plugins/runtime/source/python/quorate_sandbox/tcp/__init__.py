"""Puts `socket`, `ssl`, `select` and asyncio's transports on the node's TCP connections.

The standard library's own classes stay. This package replaces the C modules below them.
"""
