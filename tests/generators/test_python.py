"""The README's tour with a client from openapi-python-client. `check` generates the client."""

import importlib
import json
import os
import pkgutil
import time
import unittest
from io import BytesIO
from pathlib import Path

from quorate_client import AuthenticatedClient, api, models
from quorate_client.api.agents import get_agents, post_agents, post_agents_by_id_leases
from quorate_client.api.call import post_call_by_capability
from quorate_client.api.kv import get_kv_by_key, post_kv_txn, put_kv_by_key
from quorate_client.api.leases import post_leases
from quorate_client.api.locks import delete_locks_by_name, post_locks_by_name
from quorate_client.api.members import get_members
from quorate_client.api.policies import (
    get_policies,
    get_policies_by_slot_decisions,
    post_policies_by_slot,
    post_policies_by_slot_rollback,
)
from quorate_client.api.tasks import get_tasks_by_id, post_tasks, post_tasks_by_id_complete
from quorate_client.types import File

DOCUMENT = json.loads(Path("openapi.json").read_text())
CLIENT = AuthenticatedClient(
    os.environ["QUORATE_URL"], os.environ["QUORATE_TOKEN"], raise_on_unexpected_status=True
)


def call(text: str) -> str:
    reply = post_call_by_capability.sync("echo", client=CLIENT, body=File(BytesIO(text.encode())))
    return reply.payload.read().decode()


def submit(capability: str) -> str:
    task = models.TaskInput(capabilities=[capability], input_="hello")
    return post_tasks.sync(client=CLIENT, body=task).id


def result(task_id: str) -> str:
    deadline = time.monotonic() + 60
    while (
        task := get_tasks_by_id.sync(task_id, client=CLIENT)
    ).state != models.TaskState.COMPLETED:
        assert time.monotonic() < deadline, task
        time.sleep(0.05)
    return task.result.text


def policies() -> list[str]:
    return [policy.name for policy in get_policies.sync(client=CLIENT).policies]


class Tour(unittest.TestCase):
    def test_nodes_and_agents(self) -> None:
        self.assertEqual(len(get_members.sync(client=CLIENT).members), 1)
        (agent,) = get_agents.sync(client=CLIENT, capability=["echo"]).agents
        self.assertIs(agent.status, models.AgentStatus.UP)

    def test_call_and_task(self) -> None:
        self.assertEqual(call("hello"), "hello")
        self.assertEqual(result(submit("echo")), "hello")

    def test_policy_swap(self) -> None:
        swap = models.ApplyPolicy(builtin="round-robin")
        applied = post_policies_by_slot.sync("balancer", client=CLIENT, body=swap)
        self.assertEqual(policies(), ["round-robin"])
        self.assertEqual([call(text) for text in "123"], ["1", "2", "3"])
        decisions = get_policies_by_slot_decisions.sync("balancer", client=CLIENT).decisions
        self.assertIn(applied.epoch, [decision.epoch for decision in decisions])
        post_policies_by_slot_rollback.sync("balancer", client=CLIENT, epoch=applied.epoch)
        self.assertNotIn("round-robin", policies())

    def test_keys(self) -> None:
        written = put_kv_by_key.sync("py/config", client=CLIENT, body=File(BytesIO(b"hello")))
        self.assertEqual(written.put.version, 1)
        self.assertEqual(get_kv_by_key.sync("py/config", client=CLIENT).value.text, "hello")
        exists = models.Compare(key="py/config", is_=models.ExpectKeyword.PRESENT)
        delete = models.OpDelete(models.OpDeleteDelete(key="py/config"))
        done = post_kv_txn.sync(client=CLIENT, body=models.Txn(compare=[exists], then=[delete]))
        self.assertEqual(done.results[0].deleted.count, 1)
        missing = get_kv_by_key.sync("py/config", client=CLIENT)
        self.assertEqual(missing.type_, "urn:quorate:problem:not-found")

    def test_lock(self) -> None:
        grant = models.Grant(segment="py", ttl_ms=600_000)
        one, two = (post_leases.sync(client=CLIENT, body=grant).lease for _ in range(2))

        def acquire(lease: str) -> object:
            return post_locks_by_name.sync("py/deploy", client=CLIENT, body=models.Acquire(lease))

        first = acquire(one).holds.token
        self.assertEqual(acquire(two).status, 409)
        delete_locks_by_name.sync("py/deploy", client=CLIENT, lease=one)
        self.assertGreater(acquire(two).holds.token, first)

    def test_worker(self) -> None:
        spec = models.Registration(name="py", capabilities=["shout-py"], slots=1)
        agent = post_agents.sync(client=CLIENT, body=spec)
        task = submit("shout-py")
        take = models.Take(incarnation=agent.incarnation, wait_ms=30_000)
        (leased,) = post_agents_by_id_leases.sync(agent.id, client=CLIENT, body=take).leases
        done = models.Complete(token=leased.lease.token, result=leased.spec.input_.text.upper())
        post_tasks_by_id_complete.sync(task, client=CLIENT, body=done)
        self.assertEqual(result(task), "HELLO")


class Coverage(unittest.TestCase):
    def test_every_object_and_enum_has_a_class(self) -> None:
        for name, schema in DOCUMENT["components"]["schemas"].items():
            if schema.get("type") == "object" or "enum" in schema:
                self.assertIn(name, models.__all__)

    def test_every_operation_has_a_module_and_every_listing_parses(self) -> None:
        found = pkgutil.walk_packages(api.__path__, f"{api.__name__}.")
        modules = {it.name.split(".")[-1]: importlib.import_module(it.name) for it in found}
        submit("echo")
        for item in DOCUMENT["paths"].values():
            for method, operation in item.items():
                module = modules[operation["operationId"]]
                needs_more = any(it.get("required") for it in operation["parameters"])
                content = operation["responses"].get("200", {}).get("content", {})
                if method == "get" and not needs_more and list(content) == ["application/json"]:
                    with self.subTest(operation["operationId"]):
                        self.assertIsNotNone(module.sync(client=CLIENT))


if __name__ == "__main__":
    unittest.main()
