"""Generates the references of the HTTP API, the config file and the metrics."""
