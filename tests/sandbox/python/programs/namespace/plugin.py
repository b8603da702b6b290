"""A module that is loaded by name, from a package without an __init__.py."""

NAME = __name__
