"""Makes each request of a model a step, which emits the tokens and records the whole response."""

from collections.abc import AsyncIterator
from typing import Any

from agents import Model, ModelProvider, ModelResponse, ModelSettings, Usage
from agents.usage import _response_usage_to_usage, deserialize_usage, serialize_usage
from openai.types.responses import Response, ResponseCompletedEvent

from .._ai import scope as scopes
from .._ai.events import Tokens
from .._ai.options import StepOptions
from .._errors import PermanentError
from ._run import AgentRun

_TOKEN_TYPES = {
    "response.output_text.delta": "text",
    "response.reasoning_text.delta": "thinking",
    "response.reasoning_summary_text.delta": "thinking",
}
# The fields of `ModelResponse` that are JSON as they are.
_PLAIN_FIELDS = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")


class RecordedProvider(ModelProvider):
    def __init__(self, provider: ModelProvider) -> None:
        self._provider = provider

    def get_model(self, model_name: str | None) -> Model:
        return RecordedModel(self._provider.get_model(model_name))


class RecordedModel(Model):
    def __init__(self, model: Model) -> None:
        self._model: Model = model._model if isinstance(model, RecordedModel) else model

    def get_default_model_settings(self) -> ModelSettings | None:
        return self._model.get_default_model_settings()

    def _get_request_settings(self, settings: ModelSettings, **options: Any) -> ModelSettings:
        return self._model._get_request_settings(settings, **options)

    async def _cleanup_on_run_end(self, owner: object) -> None:
        await self._model._cleanup_on_run_end(owner)

    async def get_response(self, *args: Any, **request: Any) -> ModelResponse:
        if not (run := AgentRun.current()):
            return await self._model.get_response(*args, **request)
        return await run.attempt(lambda: self._request(run, request))

    async def stream_response(self, *args: Any, **request: Any) -> AsyncIterator[Any]:
        """Only a sub-agent streams. It gets each response whole, once that is recorded."""
        if not AgentRun.current():
            async for event in self._model.stream_response(*args, **request):
                yield event
            return

        names = "system_instructions input model_settings tools output_schema handoffs tracing"
        whole = await self.get_response(**dict(zip(names.split(), args, strict=False)), **request)
        usage = serialize_usage(whole.usage) | {
            "input_tokens_details": whole.usage.input_tokens_details,
            "output_tokens_details": whole.usage.output_tokens_details,
        }
        response = Response.construct(id=whole.response_id, output=whole.output, usage=usage)
        yield ResponseCompletedEvent.construct(type="response.completed", response=response)

    async def _request(self, run: AgentRun, request: dict[str, Any]) -> ModelResponse:
        if request["model_settings"].timeout is not None:
            raise PermanentError(
                "a replay cannot repeat the timer of `ModelSettings.timeout`;"
                ' pass `model_step={"timeout": ...}` to `run_agent` instead'
            )
        emitter = run.emitter()

        async def ask() -> dict[str, Any]:
            if emitter:
                return _to_record(await self._stream(request, Tokens(emitter)))
            return _to_record(await self._model.get_response(**request))

        if run.is_outermost:
            run.history.on_request(request["input"])

        # Without the model's id in the name, a deploy can change the model while a task waits.
        name = scopes.required().name(scopes.MODEL)
        options = StepOptions(interruptible=True) | run.model_step
        response = _from_record(await run.step(name, ask, options))

        if run.is_outermost:
            run.history.on_response(response.to_input_items())
        return response

    async def _stream(self, request: dict[str, Any], tokens: Tokens) -> ModelResponse:
        """Returns what `get_response` would."""
        response = None
        items = []
        events: AsyncIterator[Any] = self._model.stream_response(**request)
        async for event in events:
            if event.type in _TOKEN_TYPES:
                tokens.add(_TOKEN_TYPES[event.type], event.delta)
            elif event.type == "response.output_item.done":
                items.append(event.item)
            elif event.type == "response.completed":
                response = event.response
        tokens.flush()

        if response is None:
            raise ConnectionError("the model's response is incomplete")
        usage = _response_usage_to_usage(response.usage) if response.usage else Usage(requests=1)
        # Some servers send the items only as events.
        return ModelResponse(response.output or items, usage, response.id)


def _to_record(response: ModelResponse) -> dict[str, Any]:
    output = [
        it.model_dump(mode="json", by_alias=True, exclude_unset=True) for it in response.output
    ]
    plain = {name: getattr(response, name) for name in _PLAIN_FIELDS}
    return {"output": output, "usage": serialize_usage(response.usage), **plain}


def _from_record(record: dict[str, Any]) -> ModelResponse:
    # `construct` picks each item's class, and accepts whatever fields the provider has sent.
    output = Response.construct(output=record["output"]).output
    plain = {name: record.get(name) for name in _PLAIN_FIELDS}
    return ModelResponse(output, deserialize_usage(record["usage"]), **plain)
