"""The node and the databases that all tests share, and a deployment for each class of tests."""

import atexit
import json
import os
import shutil
import subprocess
import tempfile
import unittest
import uuid
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

from database_servers import PASSWORD, Databases
from dev_node import compile_cache
from with_cluster import until

from quorate import Client
from quorate.testing import LocalCluster

WORKERS = Path(__file__).resolve().parent / "workers"
QUORATE = os.environ["QUORATE_BIN"]
# Seconds after which a wait counts as a hang.
TIMEOUT = 120
TURNS = 20


class Site:
    def __init__(self, stack: ExitStack) -> None:
        self.databases = Databases(stack)

        os.environ["QUORATE_PLUGINS_CACHE_DIR"] = str(compile_cache())
        # A deploy runs a program's top-level code with this machine's value of each secret.
        os.environ["DB_PASSWORD"] = PASSWORD
        self.cluster = stack.enter_context(LocalCluster(QUORATE))

        # A deploy may write to its project.
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-workers-")))
        self.project = shutil.copytree(WORKERS, home / "workers")


@cache
def site() -> Site:
    with ExitStack() as stack:
        started = Site(stack)
        # The latest handler runs first, so the servers stop before `tempfile` removes their folders.
        atexit.register(stack.pop_all().close)
    return started


class DatabaseTest(unittest.TestCase):
    """Deploys `program` under the name `worker`, in a namespace of the class's own.

    The worker gets `Databases.variables`, the secret `DB_PASSWORD`, and `Databases.rules`.
    """

    # A path in `WORKERS`, unless each test deploys its own, and further flags of its deploy.
    program: str | None = None
    flags: Sequence[str] = ()

    databases: Databases
    client: Client
    namespace: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.databases = site().databases
        cls.namespace = f"test-{uuid.uuid4().hex[:8]}"
        cls.client = site().cluster.client(namespace=cls.namespace, timeout=TIMEOUT)

        if cls.program:
            cls.deploy()
        cls.addClassCleanup(cls.quorate, "agent", "undeploy", "worker", "--no-wait")

    @classmethod
    def deploy(cls, *flags: str, program: str | None = None, **variables: str) -> None:
        program = program or cls.program
        assert program

        rules = [f"--tcp={rule}" for rule in cls.databases.rules()]
        site().cluster.deploy(
            site().project / program,
            name="worker",
            namespace=cls.namespace,
            env=cls.databases.variables() | variables,
            secrets={"DB_PASSWORD": PASSWORD},
            flags=[*rules, *cls.flags, *flags],
            timeout="30m",
        )

    @classmethod
    def renew(cls) -> None:
        """Replaces every instance."""
        cls.quorate("agent", "undeploy", "worker")
        cls.deploy()

    @classmethod
    def quorate(cls, *arguments: str) -> str:
        cluster = site().cluster
        env = os.environ | {"QUORATE_URL": cluster.url, "QUORATE_TOKEN": cluster.token}
        env["QUORATE_NAMESPACE"] = cls.namespace
        return subprocess.check_output([QUORATE, *arguments], env=env, text=True)

    def result(self, capability: str, input: object = None) -> Any:
        """Runs a task once, and returns its result as JSON."""
        return self.client.run(capability, input, attempts=1, timeout=TIMEOUT).json()

    def failure(self, capability: str, input: object = None) -> str:
        ended = self.client.wait(self.client.submit(capability, input, attempts=1), timeout=TIMEOUT)
        assert ended.error, ended
        return ended.error

    def turns(self, capability: str, messages: Sequence[object]) -> list[Any]:
        """Sends each message to a new session, all at once, and returns the replies as JSON."""
        sessions = [self.client.session(capability, uuid.uuid4().hex) for _message in messages]
        turns = [session.send(message) for session, message in zip(sessions, messages, strict=True)]
        return [self.client.result(turn, timeout=TIMEOUT).json() for turn in turns]

    def log(self) -> str:
        lines = json.loads(self.quorate("agent", "logs", "worker", "--output=json"))["lines"]
        return "\n".join(line["text"] for line in lines)

    def await_log(self, text: str) -> None:
        until(f"{text!r} in the log", lambda: text in self.log())
