"""Finds the cluster as the CLI does: in arguments, then variables, then the context file."""

import json
import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ._errors import QuorateError


@dataclass(frozen=True)
class Config:
    urls: list[str]
    token: str | None = field(repr=False)
    tls: ssl.SSLContext | None
    namespace: str


def resolve(
    url: str | Sequence[str] | None,
    token: str | None,
    ca_cert: str | os.PathLike[str] | None,
    namespace: str | None,
) -> Config:
    url = url or os.environ.get("QUORATE_URL", "")
    given = [part for part in (url.split(",") if isinstance(url, str) else url) if part.strip()]
    token = token or os.environ.get("QUORATE_TOKEN")
    ca_cert = ca_cert or os.environ.get("QUORATE_CA_CERT")
    try:
        ca = Path(ca_cert).expanduser().read_text() if ca_cert else None
    except (OSError, ValueError) as error:
        raise QuorateError(f"cannot read the CA certificate: {error}", "config") from error

    try:
        context = _context()
    except (OSError, ValueError) as error:
        if not given:
            raise QuorateError(f"cannot read the context file: {error}", "config") from error
        context = {}
    known = [*context.get("urls", []), *context.get("learned", [])]
    known = [normalize(one, bool(context.get("ca"))) for one in known]
    urls = [normalize(one, bool(ca)) for one in given] or known
    if not urls:
        detail = "no cluster configured: pass a URL, set QUORATE_URL or start `quorate dev`"
        raise QuorateError(detail, "config")
    # A context's token goes only to that context's addresses.
    if set(urls) <= set(known):
        token, ca = token or context.get("token"), ca or context.get("ca")
    try:
        tls = ssl.create_default_context(cadata=ca) if ca else None
    except (ssl.SSLError, TypeError) as error:
        detail = "the CA certificate is not valid PEM; pass the `ca.pem` from a node's directory"
        raise QuorateError(detail, "config") from error
    namespace = namespace or os.environ.get("QUORATE_NAMESPACE") or "default"
    return Config(urls, _bare(token) if token else None, tls, namespace)


def _bare(token: str) -> str:
    """Accepts a token that was copied along with its header's scheme."""
    token = re.sub(r"^bearer\s+", "", token.strip(), flags=re.IGNORECASE)
    if not token.isprintable():
        raise QuorateError("the token has a line break or another control character", "config")
    return token


def normalize(url: str, has_ca: bool) -> str:
    url = url.strip().rstrip("/")
    if "://" not in url:
        url = ("https://" if has_ca else "http://") + url
    try:
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return url
    except ValueError:
        pass
    raise QuorateError(f"invalid node URL {url!r}; write it like https://node-1:7400", "config")


def _context() -> dict[str, Any]:
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    path = Path(os.environ.get("QUORATE_CONTEXT") or f"{state}/quorate/context.json").expanduser()
    if not path.exists():
        return {}
    context: dict[str, Any] = json.loads(path.read_bytes())
    if name := context.get("name"):
        context = json.loads((path.with_suffix(".d") / f"{name}.json").read_bytes())
    return context
