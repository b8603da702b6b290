"""Builds api-routes.md from a node's OpenAPI document."""

import re
from dataclasses import dataclass

from .pages import SourceError, anchor, code_list, document, paragraph, table
from .schemas import Json, Schemas, prose

# Each group has the tags of its operations, in order, and the pages that explain them.
_GROUPS = {
    "Tasks and workflows": (
        "tasks",
        "[Tasks](../guides/tasks.md) and the [workflow protocol](workflow-protocol.md)",
    ),
    "Queues, quotas and schedules": (
        "queues quotas schedules",
        "[Queues](../guides/queues.md), [Quotas](../guides/fairness.md) and [Schedules](../guides/schedules.md)",
    ),
    "Sessions": (
        "sessions",
        "[Sessions](../guides/sessions.md) and the [session protocol](session-protocol.md)",
    ),
    "Calls and blobs": (
        "call calls blobs",
        "[Calls](../guides/calls.md) and the [call protocol](call-protocol.md)",
    ),
    "Agents and swarms": (
        "agents swarms",
        "the [worker protocol](worker-protocol.md) and [Swarms](../guides/swarms.md)",
    ),
    "Deployments and secrets": ("deployments secrets", "[Agents](../guides/agents.md)"),
    "Keys, locks and elections": ("kv leases locks elections stream", "[Keys](../guides/keys.md)"),
    "Gossip keys": ("gossip", "[Gossip keys](../guides/gossip.md)"),
    "Policies and plugins": (
        "policies plugins audit",
        "[Policies](../guides/policies.md) and [Plugins](../guides/plugins.md)",
    ),
    "Council": ("decisions council", "[The council](../guides/council.md)"),
    "Cluster and members": ("cluster members", "[Members](../operate/members.md)"),
    "Tokens and namespaces": ("tokens whoami namespaces", "[Security](../operate/security.md)"),
    "Health, events and discovery": (
        "healthz readyz metrics events index openapi.json",
        "[Monitoring](../operate/monitoring.md) and [HTTP API](api.md)",
    ),
}

# api.md explains these once, so a route only names those that it takes.
_COMMON = {
    "namespace",
    "consistency",
    "cursor",
    "sequence",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "Last-Event-ID",
}

_METHODS = ["get", "head", "post", "put", "patch", "delete"]

_INTRODUCTION = """\
This page lists every route of the [HTTP API](api.md), with the least \
[role](../operate/security.md) that may use it. [Requests](api.md#requests) explains the common \
parameters and headers, [Errors](api.md#errors) the failures, and \
[Notes on routes](api.md#notes-on-routes) some special cases."""

_NOTATION = """\
A `?` marks a field or parameter that may be absent. Such a field may be `null` too if the \
[OpenAPI document](api.md#openapi) says so. "SSE" marks a stream of server-sent events. \
The same port also serves [HTTP requests to agents](../guides/http-servers.md) at \
`/v1/http/{capability}/{path}`, [MCP](../guides/mcp.md) at `/mcp`, and the \
[dashboard](../operate/dashboard.md) at `/ui/`."""


@dataclass(frozen=True)
class Route:
    method: str
    path: str
    operation: Json

    def order(self) -> tuple[str, int]:
        return self.path, _METHODS.index(self.method)


def _purpose(summary: str) -> str:
    # The table of the body repeats a list of fields at the end.
    text = re.sub(r": \{[\w, …]+\}$", "", summary)
    text = re.sub(r"(?<!\S)(/\S+|\{(?:[^{}]|\{[^{}]*\})*\}|\w+=\w+)", r"`\1`", text)
    return f"{text[0].upper()}{text[1:]}."


def _parameters(operation: Json, schemas: Schemas) -> list[str]:
    common = []
    rows = []
    for parameter in operation["parameters"]:
        name, meaning = parameter["name"], prose(parameter["description"])
        if name in _COMMON:
            common.append(name)
        elif parameter["in"] != "path":
            mark = "" if parameter.get("required") else "?"
            place = "" if parameter["in"] == "query" else f" ({parameter['in']})"
            rows.append([f"`{name}`{mark}{place}", schemas.type_of(parameter["schema"]), meaning])

    blocks = [paragraph(f"Common parameters: {code_list(common)}.")] if common else []
    return blocks + ([table(["Parameter", "Type", "Meaning"], rows)] if rows else [])


def _events(schema: Json, schemas: Schemas) -> str:
    events = []
    for event in schema.get("anyOf", [schema]):
        names, data = event["properties"]["event"], event["properties"]["data"]
        kind = schemas.type_of(data["contentSchema"]) if "contentSchema" in data else "text"
        events.append(f"{code_list(names['enum'])} with {kind}" if "enum" in names else kind)
    return f"SSE ({'; '.join(events)})"


def _body(label: str, content: Json, schemas: Schemas, note: str = "") -> list[str]:
    forms = []
    tables = []
    for media_type, media in content.items():
        schema = media.get("schema", {})
        if media_type == "text/event-stream":
            forms.append(_events(schema, schemas))
        elif media_type == "application/octet-stream":
            forms.append("raw bytes")
        elif media_type != "application/json":
            forms.append(f"`{media_type}`")
        elif own := schemas.own_object(schema):
            forms.append("JSON with these fields")
            tables.append(schemas.fields(own))
        else:
            forms.append(schemas.type_of(schema))

    return [paragraph(f"**{label}:** {', or '.join(forms) or 'no body'}. {note}"), *tables]


def _route(route: Route, schemas: Schemas) -> list[str]:
    operation = route.operation
    blocks = [
        f"### `{route.method.upper()} {route.path}`",
        paragraph(f"{_purpose(operation['summary'])} {prose(operation['description'])}"),
        *_parameters(operation, schemas),
    ]

    if body := operation.get("requestBody"):
        label = "Body" if body.get("required") else "Optional body"
        blocks += _body(label, body["content"], schemas)

    for status, response in operation["responses"].items():
        if int(status) < 400:
            note = re.sub(r"Success\.|Server-sent events, each.*", "", response["description"])
            blocks += _body(f"Response {status}", response.get("content", {}), schemas, prose(note))
    return blocks


def page(openapi: Json) -> str:
    by_tag: dict[str, list[Route]] = {}
    for path, operations in openapi["paths"].items():
        for method, operation in operations.items():
            by_tag.setdefault(operation["tags"][0], []).append(Route(method, path, operation))

    schemas = Schemas(openapi)
    contents = "\n".join(f"- [{title}](#{anchor(title)})" for title in [*_GROUPS, "Types"])
    blocks = [paragraph(_INTRODUCTION), paragraph(_NOTATION), contents]
    for title, (tags, guides) in _GROUPS.items():
        blocks += [f"## {title}", paragraph(f"See {guides}.")]
        for tag in tags.split():
            for route in sorted(by_tag.pop(tag, []), key=Route.order):
                blocks += _route(route, schemas)

    if by_tag:
        raise SourceError(f"the tags {sorted(by_tag)} have no group; add them to {__file__}")

    blocks += ["## Types", "The names of these types may change. Their fields are stable."]
    return document("API routes", "/v1/openapi.json", blocks + schemas.sections())
