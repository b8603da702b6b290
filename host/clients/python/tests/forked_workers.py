"""Makes a worker and a client at the top of the module, and then uses them in three forks."""

import os
import signal
import sys

from quorate import Client, Job, Worker

worker = Worker()
client = Client(timeout=120)


@worker.task
def count(job: Job) -> None:
    client.put("forks/count", job.id)


def fork_worker() -> int:
    if pid := os.fork():
        return pid
    worker.run()
    sys.exit()


for _ in range(2):
    client.put("forks/parent", "")
children = [fork_worker() for _ in range(3)]

sys.stdin.read()
for child in children:
    os.kill(child, signal.SIGTERM)
for child in children:
    os.waitpid(child, 0)

# A call is not repeated, so it fails if a child's exit has broken the parent's connection.
print(client.call("shout", "done", timeout=120).text)
