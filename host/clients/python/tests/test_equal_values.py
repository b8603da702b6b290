"""Steps and a session's state give back an equal value, against a real cluster."""

import importlib.util
import unittest
from decimal import Decimal
from unittest import mock

from deploying import Case, cluster
from test_stored_values import VALUES
from test_typed import NOON, Item

from quorate import PermanentError, SessionState

# With the second, the state does not come with the lease.
PADDINGS = ("", "x" * 100_000)


def setUpModule():
    unittest.enterModuleContext(cluster)


class Steps(Case):
    def seen_by_both_attempts(self, values):
        async def flow(job):
            self.note({name: await job.step(name, values.get, name) for name in values})
            await job.signal("go")

        self.flow(flow)
        id = self.begin()
        self.wake(id, "go")
        self.result(id)
        return self.ran

    def test_step_gives_back_an_equal_value(self):
        values = VALUES | {"counts": {17: 3}, "price": Decimal("10.50")}
        for seen in (attempts := self.seen_by_both_attempts(values)):
            self.assertEqual((seen["counts"].get(17, 0), seen["price"] * 2), (3, 21))
        self.assertEqual(repr(attempts), repr([values, values]))

    @unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
    def test_step_gives_back_a_secret(self):
        import pydantic

        class Login(pydantic.BaseModel):
            password: pydantic.SecretStr

        values = {"login": Login(password="a"), "token": pydantic.SecretStr("b")}
        self.assertEqual(self.seen_by_both_attempts(values), [values, values])

    def test_refusal_names_the_step_and_the_place(self):
        self.flow(lambda job: job.step("charge", lambda: {"card": object()}))
        error = self.paused(self.begin()).error
        self.assertRegex(error, r"`charge`.* cannot be stored: the object at \$\['card'\]")


class State(Case):
    def setUp(self):
        super().setUp()
        self.session = self.chat(lambda job, message: self.note(self.body(job.state)) and None)

    def turn(self, body):
        self.body = body
        self.result(self.session.send(attempts=1))
        return self.ran.pop()

    def foreign_turn(self, body):
        """Writes as a plugin does, which knows nothing of companions."""
        commands = SessionState._commands

        def without_companions(state, key):
            return [command for command in commands(state, key) if "$" not in command[1]]

        with mock.patch.object(SessionState, "_commands", without_companions):
            self.turn(body)

    def test_three_adds_count_three(self):
        def add(state):
            counts = state.get("counts", {})
            counts[17] = counts.get(17, 0) + 1
            state.set("counts", counts)

        for _ in range(3):
            self.turn(add)
        self.assertEqual(self.session.state("counts"), {17: 3})

    def test_state_gives_back_equal_values(self):
        def read(state):
            return {key: state.get(key) for key in state.keys()}  # noqa: SIM118 - it is no dict

        def write(state):
            for key, value in values.items():
                state.set(key, value)
            state.save()
            return read(state)

        for padding in PADDINGS:
            values = dict(sorted((VALUES | {"padding": padding, "k" * 256: NOON}).items()))
            self.assertEqual(repr(self.turn(write)), repr(values))
            self.assertEqual(self.turn(lambda state: state.get("keys")), values["keys"])
            self.assertEqual(repr(self.turn(read)), repr(values))
            self.assertEqual(repr(self.session.state()), repr(values))
            self.assertEqual(self.session.state("k" * 256), NOON)

    def test_plain_value_has_no_companion_and_removes_one(self):
        def replace_saved(state):
            state.set("price", Decimal(1))
            state.save()
            state.set("price", "1")

        for padding in PADDINGS:
            self.turn(lambda state, padding=padding: state.set("padding", padding))
            self.turn(replace_saved)
            self.assertEqual(self.session.state("price"), "1")

            self.turn(lambda state: state.set("price", Decimal(1)))
            self.assertEqual(self.stored_keys(), ["$types/price", "padding", "price"])
            self.turn(lambda state: state.set("price", "1"))
            self.assertEqual(self.stored_keys(), ["padding", "price"])

    def stored_keys(self):
        path = f"/v1/sessions/chat/{self.session.name}/state"
        return sorted(self.client.request("GET", path, namespace=self.namespace)["values"])

    def test_list_keeps_the_type_of_each_item(self):
        def add_two(state):
            state.append("log", items[-2])
            state.save()
            state.append("log", items[-1])
            return state.get("log", last=4)

        one = Decimal(1)
        for padding in PADDINGS:
            items = ["1", one, one, "1", padding, *range(10), one, "1", Item(1.0), {17: 3}]
            self.turn(lambda state, items=items: state.set("log", items[:2]))
            for item in items[2:-2]:
                self.turn(lambda state, item=item: state.append("log", item))

            self.assertEqual(repr(self.turn(add_two)), repr(items[-4:]))
            self.assertEqual(repr(self.turn(lambda state: state.get("log"))), repr(items))
            for last in (1, 3, 4, 100):
                seen = self.turn(lambda state, last=last: state.get("log", last=last))
                self.assertEqual(repr(seen), repr(items[-last:]))
                self.assertEqual(repr(self.session.state("log", last=last)), repr(items[-last:]))

    def test_types_do_not_apply_to_what_another_program_writes(self):
        def write(state):
            state.set("price", Decimal(1))
            state.set("log", [Decimal(1)] * 2)

        def overwrite(state):
            state.set("price", "2")
            state.append("log", "1")

        self.turn(write)
        self.foreign_turn(overwrite)
        self.turn(lambda state: state.append("log", Decimal(1)))

        expected = {"log": [Decimal(1), Decimal(1), "1", Decimal(1)], "price": "2"}
        self.assertEqual(repr(self.session.state()), repr(expected))
        self.assertIn("$types/price", self.stored_keys())

    def test_returns_converts_a_restored_value(self):
        self.turn(lambda state: state.set("items", [Item(1.0), {"price": 2}]))
        seen = self.turn(lambda state: state.get("items", returns=list[Item]))
        self.assertEqual(seen, [Item(1.0), Item(2.0)])

    def test_companions_are_reserved(self):
        def write(state):
            with self.assertRaisesRegex(PermanentError, "reserved"):
                state.set("$types/price", [])
            return state.keys()

        self.assertEqual(self.turn(write), [])
