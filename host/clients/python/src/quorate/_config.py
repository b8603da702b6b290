"""Finds the cluster as the CLI does: in arguments, then variables, then the context file."""

import json
import os
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

from ._credentials import Credential, ca_parser, parse_token, parse_token_file
from ._errors import MALFORMED, QuorateError

T = TypeVar("T")


@dataclass(frozen=True)
class Config:
    urls: list[str]
    token: Credential[str]
    tls: Credential[ssl.SSLContext]
    namespace: str


def resolve(
    url: str | Sequence[str] | None,
    token: str | None,
    token_file: str | os.PathLike[str] | None,
    ca_cert: str | os.PathLike[str] | None,
    namespace: str | None,
) -> Config:
    url = url or os.environ.get("QUORATE_URL", "")
    given = [part for part in (url.split(",") if isinstance(url, str) else url) if part.strip()]
    bearer = _given_token(token, token_file)
    tls = _given_ca(ca_cert)

    try:
        context, saved = _context()
    except (OSError, ValueError) as error:
        if not given:
            raise QuorateError(f"cannot read the context file: {error}", "config") from error
        context = {}
        saved = None
    known = _addresses(context)
    urls = [normalize(one, bool(tls)) for one in given] or known
    if not urls:
        detail = "no cluster configured: pass a URL, set QUORATE_URL or start `quorate dev`"
        raise QuorateError(detail, "config")

    # A context's token goes only to that context's addresses.
    if set(urls) <= set(known):
        bearer = bearer or _from_context(context, saved, "token", parse_token)
        tls = tls or _from_context(context, saved, "ca", ca_parser())
    namespace = namespace or os.environ.get("QUORATE_NAMESPACE") or "default"
    return Config(urls, bearer or Credential(None, {}), tls or Credential(None, {}), namespace)


def _given_token(token: str | None, file: str | os.PathLike[str] | None) -> Credential[str] | None:
    if not (token or file):
        token = os.environ.get("QUORATE_TOKEN")
        file = os.environ.get("QUORATE_TOKEN_FILE")

    if token:
        bearer = parse_token(token)
        return Credential(bearer, {"text": bearer or None})
    return Credential.from_file("token", file, parse_token_file) if file else None


def _given_ca(file: str | os.PathLike[str] | None) -> Credential[ssl.SSLContext] | None:
    file = file or os.environ.get("QUORATE_CA_CERT")
    if not file or _is_empty(Path(file).expanduser()):
        return None
    return Credential.from_file("CA certificate", file, ca_parser())


def _is_empty(file: Path) -> bool:
    try:
        return file.stat().st_size == 0 and not file.is_fifo()
    except (OSError, ValueError):
        return False


def _from_context(
    context: dict[str, Any], saved: Path | None, field: str, parse: Callable[[str], T]
) -> Credential[T] | None:
    """A rotation updates a named context, which is `saved` in a file of its own."""
    if not context.get(field):
        return None

    def read(file: Path) -> T:
        with suppress(OSError, *MALFORMED):
            latest = json.loads(file.read_bytes())
            # The name may have been given to another cluster.
            if set(context["urls"]) <= set(latest["urls"]):
                return parse(latest[field])
        raise QuorateError(f"{file} no longer describes this cluster", "config")

    value = parse(context[field])
    origin: dict[str, object] = {"text": value if isinstance(value, str) else context[field]}
    if not saved:
        return Credential(value, origin)

    origin["context"] = {"file": str(saved), "field": field, "urls": context.get("urls", [])}
    return Credential(value, origin, partial(read, saved))


def _addresses(context: dict[str, Any]) -> list[str]:
    known = [*context.get("urls", []), *context.get("learned", [])]
    return [normalize(one, bool(context.get("ca"))) for one in known]


def normalize(url: str, has_ca: bool) -> str:
    """A URL without a scheme is HTTPS, except on loopback without a CA."""
    url = url.strip().rstrip("/")
    if "://" not in url:
        url = ("http://" if _is_loopback(url) and not has_ca else "https://") + url
    try:
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return url
    except ValueError:
        pass
    raise QuorateError(f"invalid node URL {url!r}; write it like https://node-1:7400", "config")


def _is_loopback(address: str) -> bool:
    try:
        host = urlsplit(f"//{address}").hostname or ""
        return host == "localhost" or ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False


def _context() -> tuple[dict[str, Any], Path | None]:
    """The current context, and its own file if it has a name."""
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    path = Path(os.environ.get("QUORATE_CONTEXT") or f"{state}/quorate/context.json").expanduser()
    if not path.exists():
        return {}, None
    context: dict[str, Any] = json.loads(path.read_bytes())
    if name := context.get("name"):
        saved = path.absolute().with_suffix(".d") / f"{name}.json"
        return json.loads(saved.read_bytes()), saved
    return context, None
