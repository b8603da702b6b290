"""Checks that a replay shows a workflow what its first run showed it."""
