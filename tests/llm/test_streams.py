"""Streams through three nodes while policies change, an upstream is killed and a proxy drains."""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from processes import TIMEOUT, ProcessTest, until
from streams import Caller, Stream, violations
from upstream import TOKENS, Fault, Pause

CONCURRENCY = 6
# The requests that each policy must have routed before the next change.
REQUESTS_PER_POLICY = 30


@dataclass
class Backend:
    """An upstream with its proxy."""

    name: str
    url: str
    journal: Path
    upstream: subprocess.Popen[str]
    proxy: subprocess.Popen[str]

    def received(self) -> list[str]:
        return self.journal.read_text().split()


class Streams(ProcessTest):
    def setUp(self) -> None:
        super().setUp()
        dev = self.start("dev", "quorate", "dev", "--nodes", "3", "--output", "json")
        cluster = json.loads(self.first_line("dev", dev))
        self.env["QUORATE_TOKEN"] = cluster["token"]
        self.env["QUORATE_URL"] = ",".join(cluster["urls"])

        self.backends = [
            self.start_backend(f"model-{index}", node) for index, node in enumerate(cluster["urls"])
        ]
        self.caller = Caller(cluster["urls"], cluster["token"])
        self.addCleanup(self.caller.close)

    def start_backend(self, name: str, node: str) -> Backend:
        journal = self.folder / f"{name}.journal"
        program = Path(__file__).with_name("upstream.py")
        upstream = self.start(name, sys.executable, str(program), str(journal))
        url = self.first_line(name, upstream)

        command = ["quorate", "agent", "proxy", url, "--capability", "llm", "--name", name]
        proxy = self.start(f"{name}-proxy", *command, "--url", node)
        self.first_line(f"{name}-proxy", proxy)
        return Backend(name, url, journal, upstream, proxy)

    def received(self) -> list[str]:
        return [name for backend in self.backends for name in backend.received()]

    def pause_streams(self) -> list[Stream]:
        """Starts requests until every upstream has one that is paused at each place."""
        paused = []
        for pause in Pause:
            ids: set[str] = set()
            while not all(ids.intersection(backend.received()) for backend in self.backends):
                self.assertLess(len(ids), 60, "an upstream gets no requests")
                stream = self.caller.start(pause)
                ids.add(stream.order.id)
                paused.append(stream)
                self.wait_for_pause(stream)
        return paused

    def wait_for_pause(self, stream: Stream) -> None:
        tokens = TOKENS // 2 if stream.order.pause == Pause.MID_STREAM else 0

        def is_paused() -> bool:
            self.assertFalse(stream.ended.is_set(), f"{stream} has ended")
            return len(stream.tokens) == tokens and stream.order.id in self.received()

        until("a paused request", is_paused)

    def release(self, paused: list[Stream]) -> None:
        for backend in self.backends:
            if backend.upstream.poll() is None:
                urllib.request.urlopen(f"{backend.url}/release", b"", TIMEOUT).close()
        self.wait_for_end(paused)

    def wait_for_end(self, streams: list[Stream]) -> None:
        until("the end of the requests", lambda: all(it.ended.is_set() for it in streams))

    def wait_for_requests(self, epoch: int | None = None) -> None:
        """Waits until the load has completed further requests, with the policy of this epoch."""
        first = len(self.caller.streams)

        def has_enough() -> bool:
            ended = [it for it in self.caller.streams[first:] if it.ended.is_set()]
            return sum(epoch in (None, it.epoch) for it in ended) >= REQUESTS_PER_POLICY

        until(f"requests of epoch {epoch}", has_enough)

    def active_policy(self) -> tuple[str, int]:
        slots = json.loads(self.quorate("policy", "ls"))["policies"]
        [slot] = [it for it in slots if it["slot"] == "balancer/capability=llm"]
        return slot["name"], slot["epoch"]

    def check(self, doomed: Collection[str] = ()) -> None:
        self.wait_for_end(self.caller.streams)
        self.assertEqual(violations(self.caller.streams, self.received(), doomed), [])
        print(f"{len(self.caller.streams)} requests, {len(doomed)} doomed ...", end=" ", flush=True)

    def test_swaps_and_rollbacks_fail_no_request(self) -> None:
        # Each command, and the policy that is active after it.
        changes = [
            ("apply prefix-cache --soak 0 --wait", "prefix-cache"),
            ("apply round-robin", "round-robin"),
            ("rollback", "prefix-cache"),
            ("apply zone --shadow 1s --canary 50% --step 1s --soak 1s --wait", "zone"),
            ("rollback", "prefix-cache"),
        ]
        with self.caller.load(CONCURRENCY):
            for command, expected in changes:
                paused = self.pause_streams()
                self.quorate("policy", *command.split(), "--capability", "llm")

                name, epoch = self.active_policy()
                self.assertEqual(name, expected)
                self.wait_for_requests(epoch)
                self.release(paused)
        self.check()

    def test_killed_upstream_fails_only_its_own_requests(self) -> None:
        victim = self.backends[0]
        # The load must end before the kill. Nobody could tell whether the victim had a request
        # that was on its way to it.
        with self.caller.load(CONCURRENCY):
            self.wait_for_requests()
        paused = self.pause_streams()
        doomed = {stream.order.id for stream in paused}.intersection(victim.received())

        victim.upstream.kill()
        victim.upstream.wait()
        # These start before the cluster has had time to learn of the death.
        for _ in range(12):
            self.caller.start()
        with self.caller.load(CONCURRENCY):
            self.wait_for_requests()
            self.release(paused)
            self.wait_for_requests()
        self.check(doomed)

    def test_terminated_proxy_fails_no_request(self) -> None:
        victim = self.backends[0]
        with self.caller.load(CONCURRENCY):
            paused = self.pause_streams()
            victim.proxy.terminate()
            self.wait_for_requests()
            self.assertIsNone(victim.proxy.poll(), "the proxy must wait for its requests")

            self.release(paused)
            self.assertEqual(victim.proxy.wait(TIMEOUT), 0, self.log(f"{victim.name}-proxy"))
            self.wait_for_requests()
        self.check()

    def test_checker_finds_each_fault(self) -> None:
        streams = [self.caller.start(fault=fault) for fault in [*Fault, None, None]]
        self.wait_for_end(streams)

        expected = [
            "request-0 got wrong tokens",
            "request-1 got wrong tokens",
            "request-2 got a short reply without an error",
            "request-3 reached an upstream 2 times",
            "request-4 did not fail",
        ]
        received = [*self.received(), "request-3"]
        self.assertEqual(violations(streams, received, doomed={"request-4"}), expected)
