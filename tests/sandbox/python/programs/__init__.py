"""The programs that run both in CPython and in the sandbox. See observe.py."""
