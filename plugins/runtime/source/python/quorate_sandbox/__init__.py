"""Runs an unchanged worker in a component, on the client library's own replay engine."""
