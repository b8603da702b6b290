"""Runs one case in CPython. Usage: real.py REQUEST RESULT_FILE"""

import asyncio
import sys
from pathlib import Path

from programs import observe

Path(sys.argv[2]).write_text(asyncio.run(observe.run(sys.argv[1])))
