"""Stands in for `_ssl`, so that `import ssl` works and libraries can create their contexts.

The node does TLS, with its own settings and trusted roots. A context only stores what it is given.
"""

import os
from typing import NoReturn

from .stdlib import deny_socket

# urllib3 insists on this prefix and on a recent version.
OPENSSL_VERSION = "OpenSSL is absent; the node does TLS"
OPENSSL_VERSION_INFO = _OPENSSL_API_VERSION = (3, 0, 0, 0, 0)
OPENSSL_VERSION_NUMBER = 0x30000000
_DEFAULT_CIPHERS = ""

HAS_SNI = HAS_ECDH = HAS_ALPN = HAS_TLSv1_2 = HAS_TLSv1_3 = True
HAS_NPN = HAS_SSLv2 = HAS_SSLv3 = HAS_TLSv1 = HAS_TLSv1_1 = HAS_PSK = HAS_PHA = False
CERT_NONE, CERT_OPTIONAL, CERT_REQUIRED = range(3)
PROTOCOL_TLS, PROTOCOL_TLSv1, PROTOCOL_TLSv1_1, PROTOCOL_TLSv1_2 = range(2, 6)
PROTOCOL_TLS_CLIENT, PROTOCOL_TLS_SERVER = range(16, 18)
PROTO_MINIMUM_SUPPORTED, PROTO_MAXIMUM_SUPPORTED = range(-2, 0)
PROTO_SSLv3, PROTO_TLSv1, PROTO_TLSv1_1, PROTO_TLSv1_2, PROTO_TLSv1_3 = range(0x300, 0x305)
OP_ALL = OP_NO_SSLv2 = OP_NO_SSLv3 = OP_NO_TLSv1 = OP_NO_TLSv1_1 = 0
OP_NO_TLSv1_2, OP_NO_TLSv1_3 = 1 << 27, 1 << 29
OP_NO_COMPRESSION = OP_NO_TICKET = OP_NO_RENEGOTIATION = 0
OP_CIPHER_SERVER_PREFERENCE = OP_IGNORE_UNEXPECTED_EOF = OP_LEGACY_SERVER_CONNECT = 0
VERIFY_DEFAULT = VERIFY_X509_PARTIAL_CHAIN = VERIFY_X509_STRICT = VERIFY_X509_TRUSTED_FIRST = 0
SSL_ERROR_SSL, SSL_ERROR_WANT_READ, SSL_ERROR_WANT_WRITE, SSL_ERROR_WANT_X509_LOOKUP = range(1, 5)
SSL_ERROR_SYSCALL, SSL_ERROR_ZERO_RETURN, SSL_ERROR_WANT_CONNECT, SSL_ERROR_EOF = range(5, 9)
HOSTFLAG_NEVER_CHECK_SUBJECT = 0x20
ENCODING_PEM, ENCODING_DER = range(1, 3)

NO_CLIENT_CERTIFICATES = (
    "the node sends HTTP requests, so the sandbox cannot present or pin a certificate in them"
)


class SSLError(OSError):
    library = "SSL"
    reason: str | None = None

    def __str__(self) -> str:
        return self.strerror or super().__str__()


class SSLCertVerificationError(SSLError, ValueError):
    # OpenSSL's code for an unspecified error.
    verify_code = 1
    verify_message = "certificate verify failed"


class SSLEOFError(SSLError): ...


class SSLSyscallError(SSLError): ...


class SSLWantReadError(SSLError): ...


class SSLWantWriteError(SSLError): ...


class SSLZeroReturnError(SSLError): ...


class MemoryBIO: ...


class SSLSession: ...


def ignore(*_args: object, **_options: object) -> None: ...


def has_identity(context: object) -> bool:
    """Whether an argument is a context with a client certificate."""
    return isinstance(context, _SSLContext) and context._identity is not None


def txt2obj(oid: str, name: bool = False) -> tuple[int, str, str, str]:
    return 0, oid, oid, oid


def get_default_verify_paths() -> tuple[str, str, str, str]:
    return "SSL_CERT_FILE", "/etc/ssl/cert.pem", "SSL_CERT_DIR", "/etc/ssl/certs"


def __getattr__(name: str) -> NoReturn:
    raise AttributeError(f"the sandbox's `ssl` has no {name!r}, because the node does TLS")


nid2obj = RAND_add = RAND_status = ignore
RAND_bytes = os.urandom


class _SSLContext:
    # `ssl.SSLContext` calls the descriptors of these attributes.
    __slots__ = (
        "check_hostname",
        "maximum_version",
        "minimum_version",
        "options",
        "protocol",
        "verify_flags",
        "verify_mode",
    )

    post_handshake_auth = keylog_filename = None
    _host_flags = 0
    # The client's certificate and key, in a subclass that can present them on TCP connections.
    _identity: str | None = None
    load_verify_locations = set_default_verify_paths = set_ciphers = _set_alpn_protocols = ignore
    _wrap_socket = _wrap_bio = deny_socket

    def __new__(cls, protocol: int) -> "_SSLContext":  # noqa: PYI034
        context = super().__new__(cls)
        defaults = {
            "check_hostname": True,
            "maximum_version": PROTO_MAXIMUM_SUPPORTED,
            "minimum_version": PROTO_TLSv1_2,
            "protocol": protocol,
            "verify_mode": CERT_REQUIRED,
        }
        for name in _SSLContext.__slots__:
            getattr(_SSLContext, name).__set__(context, defaults.get(name, 0))
        return context

    def get_ca_certs(self, binary_form: bool = False) -> list[object]:
        """The node has the trusted roots."""
        return []

    def cert_store_stats(self) -> dict[str, int]:
        return {"x509": 0, "crl": 0, "x509_ca": 0}

    def load_cert_chain(self, *_args: object, **_options: object) -> NoReturn:
        raise SSLError(NO_CLIENT_CERTIFICATES)
