"""Runs Python code as a pure function of a request. See ../../README.md."""
