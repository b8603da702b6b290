"""Collects a worker's files, and finds its handlers. `quorate agent deploy` runs this natively.

Usage: package.py ENTRY OUT

Writes the files to ship to OUT/app/, and the description to OUT/description.json. After a failure,
the description has only `watch`: the local files whose change may repair it.
"""

import os
import sys

# The library's own minimum.
if sys.version_info < (3, 11):  # noqa: UP036
    sys.exit("deploying a Python worker needs Python 3.11 or later as `python3`")

sys.dont_write_bytecode = True

from quorate_packaging.bundle import main

status = main(*sys.argv[1:])
sys.stderr.flush()
# The worker's code may have started threads that never end.
os._exit(status)
