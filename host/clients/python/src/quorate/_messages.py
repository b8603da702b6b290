"""Gives a session's handler its message, in the type that the handler's annotation names."""

import functools
import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._annotations import parameter_type
from ._durations import invalid
from ._errors import PermanentError
from ._job import Handler, Job
from ._typed import Decoder, decoder
from ._values import Payload

SessionHandler = Callable[[Job, Any], object]


def task_handler(handler: SessionHandler) -> Handler:
    """Raises `TypeError` if no message could have the annotated type."""
    try:
        *_, parameter = inspect.signature(handler).bind(None, None).arguments
    except TypeError:
        raise invalid("handler", "a function of a job and a message", handler) from None

    @functools.cache
    def parser() -> Callable[[Job], object]:
        annotation = parameter_type(handler, parameter)
        if annotation is bytes:
            return lambda job: job.data
        if annotation is Payload:
            return lambda job: Payload(job.data)
        return functools.partial(_parse, decoder(annotation))

    # The module may define the type further down.
    with suppress(NameError):
        parser()

    def run(job: Job) -> object:
        if job.session is None:
            raise PermanentError._of_input(
                f"{job.capability!r} takes only the messages of a session;"
                " use `client.session(...).send` or `job.send`"
            )
        return handler(job, parser()(job))

    async def run_async(job: Job) -> object:
        value = run(job)
        return await value if inspect.isawaitable(value) else value

    is_async = inspect.iscoroutinefunction(handler) or inspect.isasyncgenfunction(handler)
    return run_async if is_async else run


def _parse(decode: Decoder, job: Job) -> object:
    """Clients send a string as plain text, and other senders may give JSON no media type."""
    media_type = job.content_type.partition(";")[0]
    if media_type.startswith("text/"):
        with suppress(ValueError):
            return decode(job.text)

    try:
        return decode(job.json() if job.data else None)
    except (ValueError, RecursionError) as error:
        if not media_type.endswith("json"):
            with suppress(ValueError):
                return decode(job.text)
        raise PermanentError._of_input(f"the message is invalid: {error}") from None
