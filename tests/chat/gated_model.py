"""An OpenAI-compatible model for the chat example, whose answers stop halfway until released."""

import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

# The two halves of each answer. The gate of that name is between them.
ANSWERS = {
    "expert": ("Damaged goods are", " refunded within 30 days."),
    "reply": ("I am sorry about your teapot.", " That settles message {number}."),
}
# The model answers this message from the history, and pays again if that shows no refund.
FOLLOW_UP = "Did you refund it?"
CONFIRMATION = "Yes, once. That settles message {number}."
CALLS: dict[str, dict[str, object]] = {
    "research": {"look_up": {"order": 17}, "ask_expert": {"question": "Broken?"}},
    "refund": {"refund": {"order": 17}},
}


class GatedModel(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/v1"
        self.gates = {name: threading.Event() for name in ANSWERS}
        self.requests: Counter[str] = Counter()
        self.is_down = False
        # The messages of the latest request that was answered.
        self.messages: list[Any] = []

    def refuses(self, messages: list[Any]) -> bool:
        return False

    def choices(self, request: Any) -> Iterator[dict[str, object]]:
        self.messages = request["messages"]
        roles = [message["role"] for message in request["messages"]]
        stage = _stage(request["messages"]) if request.get("tools") else "expert"
        self.requests[stage] += 1

        if stage == "confirm":
            yield from tokens(CONFIRMATION.format(number=roles.count("user")))
            yield {"delta": {}, "finish_reason": "stop"}
            return

        if stage in CALLS:
            for index, (tool, args) in enumerate(CALLS[stage].items()):
                function = {"name": tool, "arguments": json.dumps(args)}
                call = {"index": index, "id": f"call_{len(roles)}_{index}", "function": function}
                yield {"delta": {"tool_calls": [call | {"type": "function"}]}}
            yield {"delta": {}, "finish_reason": "tool_calls"}
            return

        first, second = ANSWERS[stage]
        yield from tokens(first)
        self.gates[stage].wait()
        yield from tokens(second.format(number=roles.count("user")))
        yield {"delta": {}, "finish_reason": "stop"}


def _stage(messages: list[Any]) -> str:
    prompt = max(index for index, message in enumerate(messages) if message["role"] == "user")
    results = [message["content"] for message in messages if message["role"] == "tool"]
    if messages[prompt]["content"] == FOLLOW_UP and "The order is refunded." in results:
        return "confirm"

    responses = sum(message["role"] == "assistant" for message in messages[prompt:])
    return ["research", "refund", "reply"][responses]


def _has_all_returns(messages: list[Any]) -> bool:
    """OpenAI requires one message for each tool call, right after the call."""
    open_calls: set[str] = set()
    for message in messages:
        if message["role"] == "tool" and message["tool_call_id"] in open_calls:
            open_calls.remove(message["tool_call_id"])
        elif message["role"] == "tool" or open_calls:
            return False
        else:
            open_calls = {call["id"] for call in message.get("tool_calls", [])}
    return not open_calls


def tokens(text: str) -> Iterator[dict[str, object]]:
    for start in range(0, len(text), 4):
        yield {"delta": {"content": text[start : start + 4]}}


class _Handler(BaseHTTPRequestHandler):
    server: GatedModel

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        is_refused = self.server.refuses(request["messages"])
        if self.server.is_down or is_refused or not _has_all_returns(request["messages"]):
            self.send_response(503 if self.server.is_down else 400)
            # The `openai` package would wait between its own tries, in time that cannot be skipped.
            self.send_header("x-should-retry", "false")
            self.end_headers()
            return

        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()

        envelope = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "mock"}
        # The worker may have been killed.
        with suppress(ConnectionError):
            for choice in self.server.choices(request):
                chunk = envelope | {"choices": [choice | {"index": 0}]}
                self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
            self.wfile.write(b"data: [DONE]\n\n")
