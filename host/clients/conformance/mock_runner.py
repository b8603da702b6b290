"""A runner for `run_code` that runs no code. It is an ordinary worker, which follows a script."""

import json
import threading
from contextlib import suppress

from .api import Json, decode
from .trial import Trial


def calls(*made: tuple[int, str, object]) -> Json:
    """An answer with these calls, each of which has a number, a tool and one argument."""
    listed = [{"call": number, "tool": tool, "arguments": [one]} for number, tool, one in made]
    return {"calls": listed}


class MockRunner:
    """A request with N rounds gets the answer `script[N]`.

    An answer is the members of a runner's JSON, or its whole text, or `{"fails": error}`.
    """

    def __init__(self, t: Trial, *script: Json | str) -> None:
        self.script = list(script)
        self.requests: list[Json] = []
        self._api = t.api
        self._is_closed = False

        registration = {
            "name": "mock-runner",
            "namespace": t.namespace,
            "capabilities": ["run-code-python"],
            "slots": 8,
            "calls": True,
        }
        self._agent = t.api.json("POST", "/v1/agents", registration)
        threading.Thread(target=self._serve, daemon=True).start()
        t.cleanup.callback(self._close)

    def outcomes(self) -> list[object]:
        """The value or the error of each call in the latest request."""
        results = [one for past in self.requests[-1]["rounds"] for one in past["results"]]
        return [f"error: {one['error']}" if "error" in one else one["value"] for one in results]

    def _close(self) -> None:
        self._is_closed = True

    def _serve(self) -> None:
        poll = {"incarnation": self._agent["incarnation"], "max": 8, "wait_ms": 1000}
        path = f"/v1/agents/{self._agent['id']}"

        while not self._is_closed:
            for call in self._api.json("POST", f"{path}/exchange", poll).get("calls", []):
                # The caller may have been killed.
                with suppress(AssertionError):
                    self._api.json("POST", f"/v1/calls/{call['id']}/reply", self._reply_to(call))

    def _reply_to(self, call: Json) -> Json:
        request = json.loads(decode(call["input"]))
        answer = self.script[len(request["rounds"])]
        self.requests.append(request)

        if isinstance(answer, str):
            return {"result": answer}
        if "fails" in answer:
            return {"error": answer["fails"], "retry": False}
        return {"result": json.dumps({"runner": "mock", "printed": ""} | answer)}
