"""Checks that a default cluster holds far more chats than fit in its memory."""
