"""Checks a worker with the user's own Python, before anything is uploaded."""
