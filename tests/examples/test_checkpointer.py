"""Tests the LangGraph checkpointer with the real library and a real cluster."""

import asyncio
import operator
import os
import signal
import subprocess
import sys
import unittest
import uuid
from collections.abc import AsyncGenerator
from typing import Annotated, Any, TypedDict

from langgraph.channels import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.graph import START, StateGraph
from langgraph.types import Command, Send, interrupt

from quorate import AsyncClient, QuorateError
from quorate.langgraph import QuorateSaver
from quorate.testing import LocalCluster

# `fast` and `slow` run side by side. The first run dies in `slow`, once `fast` is stored.
DYING_GRAPH = """
import operator, os, signal, sys, time
from typing import Annotated, TypedDict
from langgraph.graph import START, StateGraph
from quorate.langgraph import QuorateSaver

class State(TypedDict):
    log: Annotated[list[str], operator.add]

def node(name):
    def run(state):
        os.write(1, f"{name}\\n".encode())
        if name == "slow" and is_first:
            while "fast" not in graph.get_state(config).values["log"]:
                time.sleep(0.05)
            os.kill(os.getpid(), signal.SIGKILL)
        return {"log": [name]}
    return run

builder = StateGraph(State)
for name in ["first", "fast", "slow", "last"]:
    builder.add_node(name, node(name))
builder.add_edge(START, "first").add_edge("first", "fast").add_edge("first", "slow")
graph = builder.add_edge(["fast", "slow"], "last").compile(checkpointer=QuorateSaver())
config, is_first = {"configurable": {"thread_id": "dying"}}, sys.argv[1] == "first"
print(*graph.invoke({"log": []} if is_first else None, config, durability="sync")["log"])
"""


class State(TypedDict, total=False):
    log: Annotated[list[Any], operator.add]
    document: bytes


def thread(id: object = None) -> Any:
    return {"configurable": {"thread_id": id or uuid.uuid4().hex}}


class Checkpointer(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.enterClassContext(LocalCluster())

    def setUp(self) -> None:
        self.client = self.cluster.client(namespace=uuid.uuid4().hex)
        self.saver = QuorateSaver(self.client)

    def chain(self, *nodes: Any, state: type = State) -> Any:
        named = [(f"node{index}", node) for index, node in enumerate(nodes)]
        builder = StateGraph(state).add_sequence(named).add_edge(START, "node0")
        return builder.compile(checkpointer=self.saver)

    def test_passes_the_conformance_suite_of_langgraph(self) -> None:
        @checkpointer_test(name="QuorateSaver")
        async def saver() -> AsyncGenerator[QuorateSaver, None]:
            yield self.saver

        report = asyncio.run(validate(saver))
        self.assertTrue(report.passed_all_base(), report.to_dict())

    def test_graph_survives_kill_9_and_repeats_only_the_unfinished_node(self) -> None:
        env = os.environ | {"QUORATE_URL": self.cluster.url, "QUORATE_TOKEN": self.cluster.token}

        def run(which: str) -> subprocess.CompletedProcess[str]:
            line = [sys.executable, "-c", DYING_GRAPH, which]
            return subprocess.run(
                line, env=env, stdout=subprocess.PIPE, text=True, check=False, timeout=300
            )

        first = run("first")
        self.assertEqual(first.returncode, -signal.SIGKILL)
        self.assertCountEqual(first.stdout.split(), ["first", "fast", "slow"])
        self.assertEqual(
            run("second").stdout.splitlines(), ["slow", "last", "first fast slow last"]
        )

    def test_async_run_resumes_what_a_sync_run_has_interrupted(self) -> None:
        graph, config = self.chain(lambda _: {"log": [interrupt("a"), interrupt("b")]}), thread()
        self.assertEqual(graph.invoke({"log": []}, config)["__interrupt__"][0].value, "a")
        asyncio.run(graph.ainvoke(Command(resume=1), config))
        self.assertEqual([it.value for it in graph.get_state(config).interrupts], ["b"])
        self.assertEqual(asyncio.run(graph.ainvoke(Command(resume=2), config)), {"log": [1, 2]})

    def test_forks_keep_their_own_values(self) -> None:
        graph, config = self.chain(lambda _: {"log": ["a"]}, lambda _: {"log": ["b"]}), thread()
        graph.invoke({"log": []}, config)
        history = list(graph.get_state_history(config))
        self.assertEqual([it.metadata["step"] for it in history], [2, 1, 0, -1])
        fork = graph.update_state(history[1].config, {"log": ["fork"]})
        self.assertEqual(graph.invoke(None, fork)["log"], ["a", "fork", "b"])
        self.assertEqual(graph.get_state(history[0].config).values["log"], ["a", "b"])

    def test_large_value_is_a_blob_and_is_stored_once(self) -> None:
        document, config = os.urandom(300_000), thread()
        graph = self.chain(lambda _: {"document": document}, *[lambda _: {"log": [1]}] * 3)
        graph.invoke({"log": []}, config)
        self.assertEqual(graph.get_state(config).values["document"], document)
        entries = self.client.keys().entries
        blobs = [it.key.split("/")[1] for it in entries if it.data.startswith(b'{"blob"')]
        self.assertEqual(blobs, ["values", "writes"])

    def test_state_and_fan_out_may_exceed_one_transaction(self) -> None:
        fields = {f"field{index}": index for index in range(200)}
        graph, config = self.chain(lambda _: fields, state=TypedDict("Wide", fields)), thread()
        graph.invoke({"field0": 0}, config)
        self.assertEqual(graph.get_state(config).values, fields)

        builder = StateGraph(State).add_node("item", lambda item: {"log": [item]})
        builder.add_conditional_edges(START, lambda _: [Send("item", n) for n in range(200)])
        graph, config = builder.compile(self.saver, interrupt_before=["item"]), thread()
        graph.invoke({"log": []}, config)
        self.assertEqual(graph.invoke(None, config)["log"], list(range(200)))

    def test_delta_channel_is_rebuilt_from_its_writes(self) -> None:
        def extend(log: list[int], writes: list[list[int]]) -> list[int]:
            return [*log, *(item for write in writes for item in write)]

        class Deltas(TypedDict):
            log: Annotated[list[int], DeltaChannel(extend, snapshot_frequency=3)]

        graph, config = self.chain(lambda it: {"log": [len(it["log"])]}, state=Deltas), thread()
        for _ in range(4):
            graph.invoke({"log": [-1]}, config)
        self.assertEqual(graph.get_state(config).values["log"], [-1, 1, -1, 3, -1, 5, -1, 7])

    def test_similar_thread_ids_stay_apart(self) -> None:
        graph, ids = (
            self.chain(lambda _: {}),
            ["a", "a/checkpoints", "a%2Fcheckpoints", "..", "ü ?", 7],
        )
        for id in ids:
            graph.invoke({"log": [id]}, thread(id))
        self.saver.delete_thread("a")
        logs = [graph.get_state(thread(id)).values.get("log") for id in ids]
        self.assertEqual(logs, [None, *([id] for id in ids[1:])])
        listed = [it.config["configurable"]["thread_id"] for it in self.saver.list(None)]
        self.assertEqual(listed, [str(id) for id in reversed(ids[1:]) for _ in range(3)])

    def test_thread_with_more_keys_than_one_request_deletes_is_deleted(self) -> None:
        self.chain(lambda _: {}).invoke({"log": []}, thread("long"))
        for batch in range(102):
            keys = [f"langgraph:long/writes/{batch}/{index}" for index in range(100)]
            self.client.txn([], [{"put": {"key": key, "value": ""}} for key in keys])
        self.saver.delete_thread("long")
        self.assertEqual(self.client.keys().entries, [])

    def test_bad_arguments_are_clear_errors(self) -> None:
        with self.assertRaisesRegex(QuorateError, "`Client`"):
            QuorateSaver(AsyncClient(self.cluster.url))
        with self.assertRaisesRegex(QuorateError, "key|prefix"):
            self.chain(lambda _: {}).invoke({"log": []}, thread("x" * 2000))
        self.assertEqual(self.client.keys().entries, [])
