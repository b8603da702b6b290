"""Starts an indexing run or returns to it, shows its progress, and asks for approval.

Usage: build.py RUN FOLDER INDEX
"""

import sys
import time
from pathlib import Path

from quorate import Client

if len(sys.argv) != 4:
    sys.exit(__doc__)
run, folder, index = sys.argv[1:]
request = {"folder": str(Path(folder).resolve()), "index": str(Path(index).resolve())}

client = Client()
task = client.submit("index", request, key=run)
print("task", task)

shown = 0
while not client.task(task).finished:
    root, *parts = client.tree(task).tasks
    if (done := sum(part.state == "completed" for part in parts)) > shown:
        print(f"embedded {done} of {len(parts)} documents")
        shown = done
    if root.waiting and root.waiting.on == ["approval"]:
        client.signal(task, "approval", input("Write the index? (yes/no) "))
        break
    time.sleep(0.5)
print(client.result(task).text)
