"""Sends a request to the least loaded server whose `model` label lists the body's model."""

from routing import Decision, Endpoint, Inputs, Work, least_loaded, reject

inputs = Inputs(attributes=["body:/model"], recorded=["body:/model"])


def decide(work: Work, endpoints: list[Endpoint]) -> Decision:
    model = work.attribute("body:/model")
    if model is None:
        return reject(400, "the request names no model")

    serving = [endpoint for endpoint in endpoints if endpoint.label_has("model", model)]
    if not serving:
        return reject(404, f"no server has the model {model}")

    # If all of them are busy, the request waits.
    return least_loaded(work, serving)
