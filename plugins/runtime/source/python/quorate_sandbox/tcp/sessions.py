"""Stands in for `_ssl._SSLSocket`. The node encrypts, so this passes plain bytes."""

import re
import weakref
from typing import Any, NoReturn

from quorate_runtime import tls

from . import certificates
from .connection import Connection, refuse

# The number of each version that the node speaks, and the option that forbids it.
_VERSIONS = {
    "TLSv1.2": (tls.PROTO_TLSv1_2, tls.OP_NO_TLSv1_2),
    "TLSv1.3": (tls.PROTO_TLSv1_3, tls.OP_NO_TLSv1_3),
}


def _incomplete(kind: type[tls.SSLError], number: int) -> tls.SSLError:
    return kind(number, "The operation did not complete")


class _Certificate:
    def __init__(self, der: bytes) -> None:
        self._der = der

    def public_bytes(self, _encoding: int) -> bytes:
        """`ssl` asks only for DER."""
        return self._der


class Session:
    server_side = False
    # The node may resume a session, but does not hand it out.
    session = None
    session_reused = False

    def __init__(self, context: Any, sock: Any, options: Any) -> None:
        self.context = context
        self.server_hostname = options.server_name or None
        self._options = options
        # An `SSLSocket` owns this object, and closes as soon as nothing refers to it.
        self._socket = weakref.proxy(sock)
        self._has_begun = False
        # The node's record of the handshake, once that has succeeded.
        self._outcome: Any = None

    def do_handshake(self) -> None:
        if self._outcome:
            return

        connection: Connection = self._socket._open()
        if not self._has_begun:
            connection.start_tls(self._options)
            self._has_begun = True

        try:
            self._socket._await_established(connection)
        except BlockingIOError:
            # Only the pollable for writing is sure to be ready once the handshake has ended.
            raise _incomplete(tls.SSLWantWriteError, tls.SSL_ERROR_WANT_WRITE) from None

        self._check_version(connection.peer.tls.version)
        self._outcome = connection.peer.tls

    def _check_version(self, version: str) -> None:
        number, forbidding = _VERSIONS[version]
        is_too_old = number < self.context.minimum_version
        is_too_new = 0 < self.context.maximum_version < number
        if is_too_old or is_too_new or self.context.options & forbidding:
            cause = "the sandbox takes the newest version that the server has"
            raise tls.SSLError(tls.SSL_ERROR_SSL, f"the context forbids {version}, but {cause}")

    def read(self, length: int, buffer: Any = None) -> bytes | int:
        if not self._outcome:
            self.do_handshake()

        view = None if buffer is None else memoryview(buffer).cast("B")
        if view is not None and not 0 < length <= len(view):
            length = len(view)
        elif length < 0:
            raise ValueError("size should not be negative")

        try:
            data: bytes = self._socket._receive(length, self._socket._deadline())
        except BlockingIOError:
            raise _incomplete(tls.SSLWantReadError, tls.SSL_ERROR_WANT_READ) from None

        if view is None:
            return data
        view[: len(data)] = data
        return len(data)

    def write(self, data: Any) -> int:
        if not self._outcome:
            self.do_handshake()

        try:
            count: int = self._socket._send(data, self._socket._deadline())
        except BlockingIOError:
            raise _incomplete(tls.SSLWantWriteError, tls.SSL_ERROR_WANT_WRITE) from None
        return count

    def pending(self) -> int:
        """`select` also reports the bytes that are decrypted already, so none are hidden from it."""
        return 0

    def getpeercert(self, binary_form: bool = False) -> Any:
        if not self._outcome:
            raise ValueError("handshake not done yet")

        der = self._outcome.certificates[0]
        if binary_form:
            return der
        return certificates.describe(der) if self._options.verifies_chain else {}

    def get_unverified_chain(self) -> list[_Certificate] | None:
        return list(map(_Certificate, self._outcome.certificates)) if self._outcome else None

    def version(self) -> str | None:
        return self._outcome.version if self._outcome else None

    def cipher(self) -> tuple[str, str, int] | None:
        if not self._outcome:
            return None

        name = self._outcome.cipher
        bits = 128 if "AES_128" in name else 256
        if "_WITH_" in name:
            # OpenSSL has names of its own for the suites of TLS 1.2.
            name = re.sub("^TLS_|WITH_|(?<=AES)_|(?<=POLY1305)_SHA256", "", name).replace("_", "-")
        return name, self._outcome.version, bits

    def selected_alpn_protocol(self) -> str | None:
        return self._outcome.alpn if self._outcome else None

    def compression(self) -> None:
        """TLS 1.3 has none, and the node offers none in 1.2."""

    def shared_ciphers(self) -> None:
        """Only a server knows them."""

    def get_verified_chain(self) -> NoReturn:
        refuse("does not learn which chain the node has verified; use `get_unverified_chain`")

    def get_channel_binding(self, cb_type: str = "tls-unique") -> NoReturn:
        raise ValueError(f"'{cb_type}' channel binding type not implemented in the sandbox")

    def shutdown(self) -> NoReturn:
        refuse("cannot take TLS off a connection with `unwrap`; close it")

    def verify_client_post_handshake(self) -> NoReturn:
        refuse("can only be the client of a TLS connection")
