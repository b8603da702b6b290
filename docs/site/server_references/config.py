"""Builds config-keys.md from the structs that the node deserializes its config file into.

A key's meaning is the doc comment of its field. Links in a comment start with `docs/`. A default
comes from the code if it is a literal or a constant. Otherwise, and for an `Option` whose absence
has a meaning, the comment ends with a sentence such as "Default: `8`."
"""

import re
from dataclasses import dataclass

from .pages import ROOT, SourceError, alternatives, document, paragraph, rust_sources, table

_CONFIG = "host/drivers/node/src/config"

# A deserializer decides the type of its key. These others leave that to the field's Rust type.
_PLAIN_DESERIALIZERS = {"", "text", "tables", "list", "hosts", "origins", "labels", "ratio"}
_DESERIALIZERS = {
    "seconds_as_millis": "duration",
    "millis": "duration",
    "mib_as_bytes": "size",
    "listen_address": "address",
    "address": "address",
    "advertise": "host or address",
    "seeds": "list of hosts or addresses",
    "tcp_rules": "list of addresses",
    "url": "URL",
    "endpoint": "URL",
}
_TYPES = {
    "bool": "boolean",
    "u8|u16|u32|u64|usize": "integer",
    "NonZeroUsize": "integer, from 1",
    "f64": "number",
    "String": "string",
    "PathBuf": "path",
    "(Vec|BTreeSet)<String>|CapabilitySet": "list of strings",
    "Vec<(Rule|Self)>": "list of tables",
    "BTreeMap<String, String>|Labels": "table of strings",
}
_UNITS = {
    "duration": {"h": 3_600_000, "s": 1000, "ms": 1},
    "size": {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10},
}

_FIELD = re.compile(
    r"(?P<doc>(?: *///.*\n)*)"
    r"(?P<attributes>(?: *#\[serde\([^\]]*\)\]\n)*)"
    r" *(?:pub\S* )?(?P<name>\w+): (?P<type>.+),\n"
)

_INTRODUCTION = """\
This page lists every key of a node's config file. [Configuration](configuration.md) has a complete \
example, the [syntax of values](configuration.md#values), the rules for \
[secret files](configuration.md#secret-files) and the [variables](configuration.md#environment) \
that override keys."""


@dataclass(frozen=True)
class Field:
    name: str
    type: str
    doc: str
    serde: dict[str, str]

    @property
    def key(self) -> str:
        return self.serde.get("rename", self.name)

    @property
    def inner_type(self) -> str:
        return re.sub(r"^Option<(.*)>$", r"\1", self.type)


@dataclass(frozen=True)
class Struct:
    name: str
    doc: str
    has_default: bool
    fields: list[Field]


def _text(comment: str) -> str:
    lines = (line.strip().removeprefix("///").strip() for line in comment.splitlines())
    return (
        " ".join(filter(None, lines)).replace("](docs/reference/", "](").replace("](docs/", "](../")
    )


def _read_field(struct: str, found: re.Match[str]) -> Field:
    serde = dict(re.findall(r'(\w+)(?: = "([^"]*)")?', found["attributes"].replace("#[serde", "")))
    unknown = serde.keys() - {"default", "rename", "alias", "deserialize_with"}
    if unknown:
        raise SourceError(f"{struct}.{found['name']} has the unknown attributes {sorted(unknown)}")
    if not found["doc"]:
        raise SourceError(f"{struct}.{found['name']} has no doc comment")

    return Field(found["name"], found["type"], _text(found["doc"]), serde)


class Source:
    """The config module, and the core crates from which it takes constants and enums."""

    def __init__(self) -> None:
        self._config = (ROOT / f"{_CONFIG}.rs").read_text()
        self._config += "".join(text for _, text in rust_sources(_CONFIG))
        self._all = self._config + "".join(text for _, text in rust_sources("host/core"))

    def struct(self, name: str) -> Struct:
        pattern = rf"((?:///.*\n)+)((?:#.*\n)+)pub struct {name} \{{\n((?: .*\n|\n)*)\}}"
        found = re.search(pattern, self._config)
        if not found:
            raise SourceError(f"cannot find the struct {name} in {_CONFIG}")

        doc, attributes, body = found.groups()
        unread = _FIELD.sub("", body) + "".join(
            re.findall(r"#\[serde\((?!default\)).*", attributes)
        )
        if unread.strip():
            raise SourceError(f"cannot read this part of {name}:\n{unread}")

        fields = [_read_field(name, field) for field in _FIELD.finditer(body)]
        # The first line of the comment only names the table.
        return Struct(name, _text(doc.partition("\n")[2]), "serde(default)" in attributes, fields)

    def type_of(self, field: Field) -> str | None:
        deserializer = field.serde.get("deserialize_with", "").rpartition("::")[2]
        if deserializer not in _PLAIN_DESERIALIZERS:
            return _DESERIALIZERS.get(deserializer)

        for pattern, name in _TYPES.items():
            if re.fullmatch(pattern, field.inner_type):
                return name

        variants = re.findall(r"(?m)^    (\w+),$", self._enum(field.inner_type))
        return alternatives([f'`"{it.lower()}"`' for it in variants]) if variants else None

    def default_of(self, struct: Struct, field: Field, kind: str) -> str | None:
        """Returns the default as the page shows it, or None if the code is not simple enough."""
        if function := field.serde.get("default"):
            name = function.rpartition("::")[2]
            body = _only(rf"fn {name}\(\) -> \w+ \{{\n +(.*)\n\}}", self._config)
            return self._evaluate(body, kind)

        if struct.has_default and "default" not in field.serde:
            body = _only(rf"impl Default for {struct.name} \{{\n((?: .*\n)*)\}}", self._config)
            if body:
                return self._evaluate(_initializer(body, field.name), kind)

        if field.type.startswith("Option<"):
            return "none"
        if not struct.has_default and "default" not in field.serde:
            return "required"

        if variant := _only(r"#\[default\]\n +(\w+),", self._enum(field.type)):
            return f'`"{variant.lower()}"`'
        return {"boolean": "`false`", "list": "`[]`", "table": "`{}`"}.get(kind.split()[0])

    def _enum(self, name: str) -> str:
        pattern = rf'rename_all = "lowercase"\)\]\npub enum {name} \{{\n((?: .*\n)*)\}}'
        return _only(pattern, self._all)

    def _evaluate(self, expression: str, kind: str) -> str | None:
        expression = expression.removesuffix(".to_owned()")

        if found := re.fullmatch(r"(\w+)::DEFAULT\.(\w+)", expression):
            pattern = rf"impl {found[1]} \{{\n(?: .*\n|\n)*? +pub const DEFAULT: Self =([^;]*);"
            return self._evaluate(_initializer(_only(pattern, self._all), found[2]), kind)
        if found := re.fullmatch(r"(?:\w+::)*([A-Z][A-Z_]+)", expression):
            return self._evaluate(_only(rf"pub const {found[1]}: .* = (.*);", self._all), kind)

        if found := re.fullmatch(r"([\d_]+)(?: << (\d+))?", expression):
            number = int(found[1]) << int(found[2] or 0)
            for unit, size in _UNITS.get(kind, {}).items():
                if number % size == 0:
                    return f'`"{number // size}{unit}"`'
            return None if kind in _UNITS else f"`{number}`"

        if re.fullmatch(r'true|false|\d+\.\d+|"[^"]*"', expression):
            return f"`{expression}`"
        return {"None": "none", "Vec::new()": "`[]`"}.get(expression)


def _only(pattern: str, text: str) -> str:
    """Returns the pattern's group, or an empty string unless there is exactly one match."""
    found: list[str] = re.findall(pattern, text)
    return found[0] if len(found) == 1 else ""


def _initializer(literal: str, field: str) -> str:
    return _only(rf"\b{field}: ([^,}}]*)", literal).strip()


def _row(source: Source, struct: Struct, field: Field) -> list[str]:
    place = f"{struct.name}.{field.name}"
    kind = source.type_of(field)
    if kind is None:
        raise SourceError(f"{place} has an unknown type or deserializer; add it to {__file__}")

    meaning, _, stated = field.doc.partition(" Default: ")
    default = source.default_of(struct, field, kind)
    if stated and default not in (None, "none"):
        raise SourceError(f"{place} states a default, but the code has one: {default}")

    default = stated.removesuffix(".") or default
    if default is None:
        raise SourceError(f'cannot read the default of {place}; end its comment with "Default: X."')

    if alias := field.serde.get("alias"):
        meaning += f" `{alias}` is accepted as an alias."
    return [f"`{field.key}`", kind, default, meaning]


def page() -> str:
    source = Source()

    blocks = [paragraph(_INTRODUCTION)]
    for section in source.struct("NodeConfig").fields:
        struct = source.struct(re.sub(r"^\w+<(.*)>$", r"\1", section.type))
        is_array = section.type.startswith("Vec<")
        rows = [_row(source, struct, field) for field in struct.fields]

        blocks += [
            f"## `[[{section.key}]]`" if is_array else f"## `[{section.key}]`",
            paragraph(f"{section.doc} {struct.doc}"),
            table(["Key", "Type", "Default", "Meaning"], rows),
        ]
    return document("Config keys", f"the doc comments in {_CONFIG}.rs and config/", blocks)
