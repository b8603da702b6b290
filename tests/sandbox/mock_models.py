"""Models that repeat their last message, a word in each token, in the formats of three providers.

Each function returns a JSON body, or the events of a stream.
"""

import json
from typing import Any

Json = dict[str, Any]


def openai(request: Json) -> Json | list[str]:
    """If the request offers tools, the model first calls one of them for the city Paris."""
    last = request["messages"][-1]
    text = _text(last["content"])
    head = {"id": "chat-1", "created": 1, "model": request["model"]}
    usage = {"prompt_tokens": 3, "completion_tokens": 5, "total_tokens": 8}

    message: Json
    if request.get("tools") and last["role"] != "tool":
        function = {
            "name": request["tools"][0]["function"]["name"],
            "arguments": '{"city":"Paris"}',
        }
        call = {"index": 0, "id": "call-1", "type": "function", "function": function}
        message = {"role": "assistant", "content": None, "tool_calls": [call]}
        deltas = [message]
        reason = "tool_calls"
    else:
        message = {"role": "assistant", "content": text}
        deltas = [{"role": "assistant", "content": it} for it in _tokens(text)]
        reason = "stop"

    if not request.get("stream"):
        choice = {"index": 0, "message": message, "finish_reason": reason}
        return {**head, "object": "chat.completion", "choices": [choice], "usage": usage}

    choices: list[Json] = [{"index": 0, "delta": it, "finish_reason": None} for it in deltas]
    choices.append({"index": 0, "delta": {}, "finish_reason": reason})
    chunks = [{**head, "object": "chat.completion.chunk", "choices": [it]} for it in choices]
    return [*(_event(it) for it in chunks), "data: [DONE]\n\n"]


def anthropic(request: Json) -> Json | list[str]:
    text = _text(request["messages"][-1]["content"])
    usage = {"input_tokens": 3, "output_tokens": 5}
    message = {"id": "msg-1", "type": "message", "role": "assistant", "model": request["model"]}
    if not request.get("stream"):
        content = [{"type": "text", "text": text}]
        return {**message, "content": content, "stop_reason": "end_turn", "usage": usage}

    deltas = [{"type": "text_delta", "text": it} for it in _tokens(text)]
    events: list[Json] = [
        {"type": "message_start", "message": {**message, "content": [], "usage": usage}},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        *({"type": "content_block_delta", "index": 0, "delta": it} for it in deltas),
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": usage},
        {"type": "message_stop"},
    ]
    return [f"event: {it['type']}\n{_event(it)}" for it in events]


def gemini(request: Json, streams: bool) -> Json | list[str]:
    def candidate(text: str) -> Json:
        return {"candidates": [{"content": {"role": "model", "parts": [{"text": text}]}}]}

    text = _text(request["contents"][-1]["parts"])
    return [_event(candidate(it)) for it in _tokens(text)] if streams else candidate(text)


def _text(content: str | list[Json]) -> str:
    return content if isinstance(content, str) else "".join(part["text"] for part in content)


def _tokens(text: str) -> list[str]:
    return [f"{word} " for word in text.split()]


def _event(data: Json) -> str:
    return f"data: {json.dumps(data, ensure_ascii=False)}\n\n"
