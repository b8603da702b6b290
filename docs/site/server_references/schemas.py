"""Describes the JSON schemas of the OpenAPI document as Markdown."""

import json
import re
from collections import Counter
from typing import Any

from .pages import SourceError, alternatives, anchor, paragraph, table

Json = dict[str, Any]

# A maximum from this one up is only the range of the Rust type.
_UNBOUNDED = 2**31 - 1


def prose(description: str) -> str:
    """Returns a description as one line, without rustdoc's links and lists."""
    text = re.sub(r"\[(`[^`]*`)\](\([^)]*\))?", r"\1", description)
    return " ".join(re.sub(r"(?m)^- ", "", text).split())


def _name(schema: Json) -> str:
    return str(schema.get("$ref", "")).rpartition("/")[2]


class Schemas:
    """Shows an object with a single use in place, and links to a section for any other."""

    def __init__(self, openapi: Json) -> None:
        self._schemas: dict[str, Json] = openapi["components"]["schemas"]
        self._uses = Counter(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(openapi)))
        self._linked: set[str] = set()

    def own_object(self, schema: Json) -> Json | None:
        """Returns the object that `schema` refers to, unless something else refers to it too."""
        name = _name(schema)
        if self._uses[name] == 1 and self._schemas[name].get("properties"):
            return self._schemas[name]
        return None

    def type_of(self, schema: Json) -> str:
        return alternatives(list(dict.fromkeys(self._choices(schema))))

    def meaning(self, schema: Json) -> str:
        target = self._schemas.get(_name(schema), {})
        return prose(schema.get("description") or target.get("description", ""))

    def fields(self, schema: Json) -> str:
        rows = []
        for name, field in schema["properties"].items():
            rows.append([*self._field(schema, name), self.meaning(field)])
        return table(["Field", "Type", "Meaning"], rows)

    def sections(self) -> list[str]:
        """Returns a section for each schema that has been linked to, directly or not."""
        sections: dict[str, list[str]] = {}
        while waiting := self._linked - sections.keys():
            for name in waiting:
                sections[name] = self._section(name)
        return [block for name in sorted(sections) for block in sections[name]]

    def _section(self, name: str) -> list[str]:
        schema = self._schemas[name]
        # The description of an enum ends with a list of its values.
        description, *values = schema.get("description", "").split("\n- ")

        blocks = [f"### {name}"]
        if description:
            blocks.append(paragraph(prose(description)))

        variants = schema.get("oneOf") or schema.get("anyOf")
        if "properties" in schema:
            blocks.append(self.fields(schema))
        elif variants:
            blocks += self._variants(variants)
        elif len(values) != len(schema.get("enum", ())):
            blocks.append(paragraph(f"The value is {self.type_of(schema)}."))

        if values:
            blocks.append("\n".join(f"- {prose(value)}" for value in values))
        return blocks

    def _variants(self, variants: list[Json]) -> list[str]:
        forms = []
        # Variants often share fields, so each field is explained once, after the forms.
        notes: dict[tuple[str, str], None] = {}
        for variant in variants:
            own = self.own_object(variant)
            form = self._object(own) if own else self.type_of(variant)
            meaning = self.meaning(variant)
            forms.append(f"- {form}: {meaning}" if meaning else f"- {form}")

            for name, field in own["properties"].items() if own else ():
                if "description" in field:
                    notes[f"`{name}`", prose(field["description"])] = None

        blocks = ["The value has one of these forms:", "\n".join(forms)]
        return blocks + ([table(["Field", "Meaning"], sorted(notes))] if notes else [])

    def _field(self, schema: Json, name: str) -> tuple[str, str]:
        choices = list(dict.fromkeys(self._choices(schema["properties"][name])))
        if name in schema.get("required", ()):
            return f"`{name}`", alternatives(choices)
        return f"`{name}`?", alternatives([it for it in choices if it != "null"] or choices)

    def _object(self, schema: Json) -> str:
        fields = (": ".join(self._field(schema, name)) for name in schema["properties"])
        return "{ " + "; ".join(fields) + " }"

    def _choices(self, schema: Json) -> list[str]:
        if name := _name(schema):
            target = self._schemas[name]
            has_notes = "\n- " in target.get("description", "")
            if has_notes or target.keys() & {"properties", "oneOf", "anyOf"}:
                self._linked.add(name)
                return [f"[{name}](#{anchor(name)})"]
            return self._choices(target)

        if variants := schema.get("oneOf") or schema.get("anyOf"):
            return [choice for variant in variants for choice in self._choices(variant)]
        if "const" in schema:
            return [f"`{json.dumps(schema['const'])}`"]
        if "enum" in schema:
            return ["null" if it is None else f"`{json.dumps(it)}`" for it in schema["enum"]]
        if "type" not in schema:
            if schema.keys() - {"description", "default"}:
                raise SourceError(f"cannot describe the schema {schema}")
            return ["any JSON"]

        kinds = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
        return [self._plain(kind, schema) for kind in kinds]

    def _plain(self, kind: str, schema: Json) -> str:
        if kind == "array" and "prefixItems" in schema:
            return "(" + ", ".join(map(self.type_of, schema["prefixItems"])) + ") as a list"
        if kind == "array":
            return f"list of {self.type_of(schema.get('items', {}))}"

        if kind == "object" and schema.get("properties"):
            return self._object(schema)
        if kind == "object":
            patterns = schema.get("patternProperties", {}).values()
            values = next(iter(patterns), schema.get("additionalProperties"))
            return f"map of {self.type_of(values)}" if isinstance(values, dict) else "object"

        is_bounded = schema.get("maximum", _UNBOUNDED) < _UNBOUNDED
        if kind in ("integer", "number") and is_bounded and "minimum" in schema:
            return f"{kind} ({schema['minimum']:,} to {schema['maximum']:,})"
        return kind
