"""Prepares a worker's interpreter, packages and source. `quorate agent deploy` runs this natively.

Usage: package.py ENTRY OUT

Reads OUT/request.json. Writes the source to OUT/app/, and the description to OUT/description.json.
After a failure, the description has only `watch`: the local files whose change may repair it.
"""

import sys

# The library's own minimum.
if sys.version_info < (3, 11):  # noqa: UP036
    sys.exit("deploying a Python worker needs Python 3.11 or later as `python3`")

from quorate_packaging.bundle import main

sys.exit(main(*sys.argv[1:]))
