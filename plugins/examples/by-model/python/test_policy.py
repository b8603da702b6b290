import unittest

import policy
from routing import Decision, Endpoint, Work, pick, reject

BUSY = Endpoint(labels={"model": "small"}, total_in_flight=2)
IDLE = Endpoint(labels={"model": "org/large,small"})
FULL = Endpoint(labels={"model": "rare"}, is_skipped=True)


def route(model: str) -> Decision:
    return pick(policy, Work(attributes={"body:/model": model}), [BUSY, IDLE, FULL])


class TestPolicy(unittest.TestCase):
    def test_the_least_loaded_server_that_has_the_model_is_picked(self) -> None:
        self.assertIs(route("small"), IDLE)
        self.assertIs(route("org/large"), IDLE)

    def test_a_request_waits_while_the_models_servers_are_busy(self) -> None:
        self.assertIsNone(route("rare"))

    def test_an_unknown_or_missing_model_is_rejected(self) -> None:
        for model in ["large", "org/large,small", ""]:
            self.assertEqual(route(model), reject(404, f"no server has the model {model}"))
        self.assertEqual(pick(policy, Work(), [IDLE]), reject(400, "the request names no model"))
