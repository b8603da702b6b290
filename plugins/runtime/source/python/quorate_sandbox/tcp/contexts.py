"""Stands in for `_ssl._SSLContext`. It collects what the node needs for a handshake.

A file that is missing, or a text that is no certificate, raises at the handshake and not when it is
loaded. Top-level code also runs during a deploy, which has no mounts and may lack the secrets.
"""

import base64
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from wit_world.imports import tcp

from quorate_runtime import tls

from . import certificates
from .connection import refuse
from .sessions import Session

_BEGIN = "-----BEGIN CERTIFICATE-----"
_END = "-----END CERTIFICATE-----"
# The files of a `capath`, as `openssl rehash` names them.
_HASHED_NAME = r"[0-9a-f]{8}\.\d+"

# The properties of `Context` keep their values in the slots of this class.
_Base: Any = tls._SSLContext
_slots = vars(_Base)


class Context(_Base):
    _roots = ""
    _trusts_node_roots = False
    _alpn: tuple[str, ...] = ()
    _problem: OSError | None = None

    def __new__(cls, protocol: int) -> "Context":  # noqa: PYI034
        context: Context = super().__new__(cls, protocol)
        if protocol != tls.PROTOCOL_TLS_CLIENT:
            _slots["check_hostname"].__set__(context, False)
            _slots["verify_mode"].__set__(context, tls.CERT_NONE)
        return context

    @property
    def check_hostname(self) -> bool:
        return bool(_slots["check_hostname"].__get__(self))

    @check_hostname.setter
    def check_hostname(self, is_checked: bool) -> None:
        if is_checked and self.verify_mode == tls.CERT_NONE:
            self.verify_mode = tls.CERT_REQUIRED
        _slots["check_hostname"].__set__(self, is_checked)

    @property
    def verify_mode(self) -> int:
        return int(_slots["verify_mode"].__get__(self))

    @verify_mode.setter
    def verify_mode(self, mode: int) -> None:
        if mode not in (tls.CERT_NONE, tls.CERT_OPTIONAL, tls.CERT_REQUIRED):
            raise ValueError("invalid value for verify_mode")
        if mode == tls.CERT_NONE and self.check_hostname:
            raise ValueError("Cannot set verify_mode to CERT_NONE when check_hostname is enabled.")
        _slots["verify_mode"].__set__(self, mode)

    def set_default_verify_paths(self) -> None:
        self._trusts_node_roots = True
        with suppress(KeyError, OSError):
            self._add_roots(_read(os.environ["SSL_CERT_FILE"]))

    def load_verify_locations(
        self, cafile: Any = None, capath: Any = None, cadata: Any = None
    ) -> None:
        if cafile is None and capath is None and cadata is None:
            raise TypeError("cafile, capath and cadata cannot be all omitted")

        with self._deferring_errors():
            if cadata is not None:
                self._add_roots(cadata if isinstance(cadata, str) else _to_pem(bytes(cadata)))
            if cafile is not None:
                self._add_roots(_read(cafile))
            for entry in list(os.scandir(os.fsdecode(capath))) if capath is not None else ():
                if re.fullmatch(_HASHED_NAME, entry.name):
                    self._add_roots(_read(entry))

    def load_cert_chain(self, certfile: Any, keyfile: Any = None, password: Any = None) -> None:
        self._identity = ""
        with self._deferring_errors():
            files = [certfile] if keyfile in (None, certfile) else [certfile, keyfile]
            self._identity = "\n".join(map(_read, files))

        if "BEGIN ENCRYPTED PRIVATE KEY" in self._identity or "4,ENCRYPTED" in self._identity:
            refuse("cannot decrypt a private key; keep it in a secret, without a password")

    def get_ca_certs(self, binary_form: bool = False) -> list[Any]:
        """The node's own roots are not among them."""
        blocks = re.findall(f"{_BEGIN}(.*?){_END}", self._roots, re.DOTALL)
        ders = [base64.b64decode(block) for block in blocks]
        return ders if binary_form else list(map(certificates.describe, ders))

    def cert_store_stats(self) -> dict[str, int]:
        count = self._roots.count(_BEGIN)
        return {"x509": count, "crl": 0, "x509_ca": count}

    def _set_alpn_protocols(self, encoded: bytes) -> None:
        protocols = []
        while encoded:
            end = 1 + encoded[0]
            protocols.append(encoded[1:end].decode())
            encoded = encoded[end:]
        self._alpn = tuple(protocols)

    def _wrap_socket(
        self, sock: Any, server_side: bool, server_hostname: str | None, **_options: object
    ) -> Session:
        if server_side or self.protocol == tls.PROTOCOL_TLS_SERVER:
            refuse("can only be the client of a TLS connection")
        if self.check_hostname and not server_hostname:
            raise ValueError("check_hostname requires server_hostname")
        if self._problem:
            raise self._problem.with_traceback(None)

        options = tcp.TlsOptions(
            server_name=server_hostname or "",
            verifies_chain=self.verify_mode != tls.CERT_NONE,
            verifies_name=self.check_hostname,
            trusts_node_roots=self._trusts_node_roots,
            roots=self._roots,
            identity=self._identity,
            alpn=list(self._alpn),
        )
        return Session(self, sock, options)

    def _wrap_bio(self, *_args: object, **_options: object) -> NoReturn:
        refuse("has no `wrap_bio`, because the node does TLS; use `wrap_socket` or asyncio's `ssl`")

    def _add_roots(self, pem: str) -> None:
        if _BEGIN not in pem:
            raise tls.SSLError(tls.SSL_ERROR_SSL, "the CA's file or data contains no certificate")
        self._roots += f"{pem}\n"

    @contextmanager
    def _deferring_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._problem = self._problem or error


def _read(path: Any) -> str:
    with open(os.fspath(path), encoding="utf-8", errors="replace") as file:
        return file.read()


def _to_pem(ders: bytes) -> str:
    with suppress(ValueError):
        blocks = (base64.encodebytes(der).decode() for der in certificates.split(ders))
        return "".join(f"{_BEGIN}\n{block}{_END}\n" for block in blocks)
    return ""
