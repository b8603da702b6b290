"""What only Python's `run_code` has to get right. The conformance suite has the rest."""

import asyncio
import threading
import unittest
from datetime import date
from decimal import Decimal
from functools import partial

from test_workflows import WAIT, Case, cluster

from quorate import PermanentError


def setUpModule():
    unittest.enterModuleContext(cluster)


def call(tool, *arguments, **keywords):
    return {"tool": tool, "arguments": arguments, "keywords": keywords}


class Tools(Case):
    def serve_runner(self, *calls):
        """The code makes these calls at once, and returns their values and errors."""

        def runner(job):
            request = job.json()
            if not request["rounds"]:
                numbered = [one | {"call": number} for number, one in enumerate(calls)]
                return {"runner": "mock", "calls": numbered}

            outcomes = [
                one.get("error", one.get("value")) for one in request["rounds"][0]["results"]
            ]
            return {"runner": "mock", "value": outcomes, "printed": request["source"]}

        worker = self.new_worker()
        worker.task("run-code-python")(runner)
        cluster.start(worker)
        self.addCleanup(worker.stop)

    def start_code(self, source="", **options):
        def plan(job):
            result = job.run_code("plan", source, language="python", **options)
            return [result.value, result.printed]

        return self.start(plan)

    def outcomes(self, **options):
        return self.result(self.start_code(**options)).json()[0]

    def test_blocking_handler_runs_tools_in_parallel_beside_an_approval(self):
        both = threading.Barrier(2, timeout=WAIT)

        def price(item):
            both.wait()
            return self.note(item)

        async def refund(order, *, cents):
            await asyncio.sleep(0)
            return self.note([order, cents])

        self.serve_runner(call("refund", 7, cents=990), call("price", "a"), call("price", "b"))
        id = self.start_code(tools={"price": price, "refund": refund}, approve=["refund"])

        approval = next(iter(self.client.events(id))).json()
        self.suspended(id, approval["signal"])
        self.assertEqual((approval["args"], approval["keywords"]), ([7], {"cents": 990}))
        self.assertCountEqual(self.ran, ["a", "b"])

        self.client.signal(id, approval["signal"], True)
        self.assertEqual(self.result(id).json()[0], [[7, 990], "a", "b"])
        self.assertEqual(len(self.ran), 3)

    def test_code_hears_of_values_that_json_cannot_hold(self):
        values = [[Decimal("1.50"), date(2027, 1, 4), 2**70], float("nan"), object(), "\ud800"]
        self.serve_runner(*(call("value", index) for index in range(len(values))))

        row, *errors = self.outcomes(tools={"value": values.__getitem__})

        self.assertEqual(row, ["1.50", "2027-01-04", 2**70])
        for error in errors:
            self.assertRegex(error, "^the tool has run, but its result is not (valid )?JSON")

    def test_code_can_neither_omit_an_argument_nor_replace_a_fixed_one(self):
        def orders(status, *, customer):
            return self.note(customer)

        self.serve_runner(
            call("orders"), call("orders", "open", customer="eve"), call("orders", "")
        )

        omitted, replaced, own = self.outcomes(tools={"orders": partial(orders, customer="ann")})

        self.assertIn("missing a required argument: 'status'", omitted)
        self.assertIn("unexpected keyword 'customer'", replaced)
        self.assertEqual((own, self.ran), ("ann", ["ann"]))

    def test_tool_is_retried_by_default_with_its_original_arguments(self):
        def pop(items):
            self.note(items.pop())
            raise ConnectionError if len(self.ran) == 1 else PermanentError("no more")

        self.serve_runner(call("pop", [1, 2]))

        self.assertEqual(self.outcomes(tools={"pop": pop}, backoff=0.001), ["no more"])
        self.assertEqual(self.ran, [2, 2])

    def test_lone_surrogate_in_the_source_is_replaced(self):
        self.serve_runner(call("zero"))
        id = self.start_code("# \ud83d", tools={"zero": int})
        self.assertEqual(self.result(id).json(), [[0], "# ?"])

    def test_one_name_is_no_list_of_tools(self):
        id = self.start_code(tools={"a": int, "b": int, "ab": int}, approve="ab")
        self.assertIn("a list of the names of tools", self.ended(id).error)
