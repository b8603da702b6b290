"""Resolves and installs the packages of a project."""
