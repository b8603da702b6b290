"""The token and the CA certificates, which are read again so that a program outlives them."""

import logging
import os
import re
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Generic, Self, TypeVar

from ._errors import QuorateError

T = TypeVar("T")

log = logging.getLogger("quorate")

# Seconds for which a file's content is used without reading the file again.
_FRESH = 1.0
# Seconds for which a refused client waits for a new file. Kubernetes takes up to 90 to update one.
_GRACE = 120.0


class Credential(Generic[T]):
    """A value and its source. It has no lock, so that threads and forked processes can share it."""

    def __init__(
        self,
        value: T | None,
        origin: dict[str, object],
        read: Callable[[], T] | None = None,
        file: Path | None = None,
    ) -> None:
        """`read` is called after a refusal. A `file` is also read ahead of one, and waited for.

        `origin` lets a worker's core do the same: it has the `text`, and any `file` or `context`.
        """
        self.value = value
        self.origin = origin
        self._read = read
        self._file = file
        self._read_at = time.monotonic()
        self._was_accepted = False
        self._refused_since: float | None = None

    @classmethod
    def from_file(cls, what: str, path: str | os.PathLike[str], parse: Callable[[str], T]) -> Self:
        # Links stay unresolved, because a mounted secret is replaced by swapping one.
        file = Path(path).expanduser().absolute()

        origin: dict[str, object] = {}

        def read() -> T:
            try:
                text = file.read_text("utf-8-sig")
                value = parse(text)
                origin["text"] = value if isinstance(value, str) else text
                return value
            except UnicodeDecodeError:
                cause = "the file is not UTF-8; save it in that encoding"
            except (OSError, ValueError, QuorateError) as error:
                cause = str(error)
            raise QuorateError(f"cannot read the {what} in {file}: {cause}", "config")

        value = read()
        # A pipe can be read only once.
        if not file.is_file():
            return cls(value, origin)
        origin["file"] = str(file)
        return cls(value, origin, read, file)

    def current(self, *, reread: bool = False) -> T | None:
        if self._file and (reread or time.monotonic() - self._read_at >= _FRESH):
            self._reread()
        return self.value

    def on_accepted(self) -> None:
        self._was_accepted = True
        self._refused_since = None

    def on_refused(self, used: T | None, error: QuorateError) -> None:
        """Makes the error transient if another value has arrived, or may arrive soon."""
        unreadable = self._reread()
        if self.value != used:
            error._awaits_credentials = True
            return
        if not self._file:
            return

        source = unreadable or f"using {self._file}"
        error.args = (f"{error} ({source})",)
        if not self._was_accepted:
            return

        since = self._refused_since
        if since is None:
            since = self._refused_since = time.monotonic()
            log.warning("waiting up to %d s for a new file: %s", _GRACE, error)
        error._awaits_credentials = time.monotonic() - since < _GRACE

    def _reread(self) -> QuorateError | None:
        """Keeps the value if its source is unreadable, and returns the cause."""
        self._read_at = time.monotonic()
        try:
            if self._read:
                self.value = self._read()
        except QuorateError as error:
            # A file that is being replaced may be missing, empty or incomplete.
            return error
        return None


def parse_token(text: str) -> str:
    """Accepts a token that was copied along with its header's scheme."""
    token = re.sub(r"^bearer\s+", "", text.strip(), flags=re.IGNORECASE)
    if not token.isprintable():
        raise QuorateError("the token has a line break or another control character", "config")
    return token


def parse_token_file(text: str) -> str:
    if not text.strip():
        raise QuorateError("the file is empty", "config")
    return parse_token(text)


def ca_parser() -> Callable[[str], ssl.SSLContext]:
    """Unchanged text gives the same context, because connections are pooled by their context."""

    @lru_cache(maxsize=1)
    def parse(pem: str) -> ssl.SSLContext:
        # Without any text, the context would trust the system's certificates.
        if pem:
            with suppress(ssl.SSLError, TypeError):
                return ssl.create_default_context(cadata=pem)

        detail = "the CA certificate is not valid PEM; pass the `ca.pem` from a node's directory"
        raise QuorateError(detail, "config")

    return parse
