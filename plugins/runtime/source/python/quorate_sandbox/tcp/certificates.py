"""Describes an X.509 certificate (RFC 5280) as `getpeercert` does. The node does the verifying."""

import ipaddress
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

_UTC_TIME = 0x17
_FIELD = 0xA0
_VERSION = _FIELD | 0
_EXTENSIONS = _FIELD | 3
# The encodings of ASN.1's string types. The others are UTF-8, or a subset of it.
_ENCODINGS = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}

# The kinds of a `GeneralName`.
_URI = 0x86
_ADDRESS = 0x87
_DIRECTORY_NAME = 0xA4
_TEXT_NAMES = {0x81: "email", 0x82: "DNS", _URI: "URI"}

_ALTERNATIVE_NAMES = "2.5.29.17"
_REVOCATION_LISTS = "2.5.29.31"
_AUTHORITY_ACCESS = "1.3.6.1.5.5.7.1.1"
_ACCESS_METHODS = {"1.3.6.1.5.5.7.48.1": "OCSP", "1.3.6.1.5.5.7.48.2": "caIssuers"}
_ATTRIBUTES = {
    "0.9.2342.19200300.100.1.1": "userId",
    "0.9.2342.19200300.100.1.25": "domainComponent",
    "1.2.840.113549.1.9.1": "emailAddress",
    "1.3.6.1.4.1.311.60.2.1.2": "jurisdictionStateOrProvinceName",
    "1.3.6.1.4.1.311.60.2.1.3": "jurisdictionCountryName",
    "2.5.4.3": "commonName",
    "2.5.4.5": "serialNumber",
    "2.5.4.6": "countryName",
    "2.5.4.7": "localityName",
    "2.5.4.8": "stateOrProvinceName",
    "2.5.4.9": "streetAddress",
    "2.5.4.10": "organizationName",
    "2.5.4.11": "organizationalUnitName",
    "2.5.4.15": "businessCategory",
    "2.5.4.17": "postalCode",
    "2.5.4.46": "dnQualifier",
    "2.5.4.97": "organizationIdentifier",
}
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


def describe(der: bytes) -> dict[str, Any]:
    fields = list(_elements(_first(_first(der))))
    version = _first(fields.pop(0)[1])[0] + 1 if fields[0][0] == _VERSION else 1
    serial, _algorithm, issuer, validity, subject = (content for _, content in fields[:5])
    not_before, not_after = (_time(*element) for element in _elements(validity))

    description = {
        "subject": _name(subject),
        "issuer": _name(issuer),
        "version": version,
        "serialNumber": (serial.lstrip(b"\0") or b"\0").hex().upper(),
        "notBefore": not_before,
        "notAfter": not_after,
    }
    if extensions := dict(fields[5:]).get(_EXTENSIONS):
        for key, value in _extension_values(_first(extensions)):
            description[key] = (*description.get(key, ()), value)  # type: ignore[misc]
    return description


def split(ders: bytes) -> Iterator[bytes]:
    """Yields each of several certificates that follow each other."""
    while ders:
        _start, end = _bounds(ders, 0)
        yield ders[:end]
        ders = ders[end:]


def _bounds(der: bytes, offset: int) -> tuple[int, int]:
    """Returns the start and the end of the content of the element at `offset`."""
    start = offset + 2
    length = int.from_bytes(der[offset + 1 : start])
    if length & 0x80:
        digits = der[start : start + (length & 0x7F)]
        start += len(digits)
        length = int.from_bytes(digits)

    if start + length > len(der):
        raise ValueError("the certificate is cut short")
    return start, start + length


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the tag and the content of each element."""
    offset = 0
    while offset < len(der):
        start, end = _bounds(der, offset)
        yield der[offset], der[start:end]
        offset = end


def _first(der: bytes) -> bytes:
    return der[slice(*_bounds(der, 0))]


def _field(der: bytes, number: int) -> bytes:
    """Returns the content of an optional field with this number, which is empty if it is absent."""
    return dict(_elements(der)).get(_FIELD | number, b"")


def _identifier(content: bytes) -> str:
    numbers = []
    number = 0
    for byte in content:
        number = number << 7 | byte & 0x7F
        if not byte & 0x80:
            numbers.append(number)
            number = 0

    # The first number holds two arcs.
    root = min(numbers[0] // 40, 2)
    return ".".join(map(str, [root, numbers[0] - 40 * root, *numbers[1:]]))


def _name(content: bytes) -> tuple[tuple[tuple[str, str], ...], ...]:
    def attribute(pair: bytes) -> tuple[str, str]:
        (_, kind), (tag, value) = _elements(pair)
        identifier = _identifier(kind)
        text = value.decode(_ENCODINGS.get(tag, "utf-8"), "replace")
        return _ATTRIBUTES.get(identifier, identifier), text

    return tuple(
        tuple(attribute(pair) for _, pair in _elements(group)) for _, group in _elements(content)
    )


def _time(tag: int, content: bytes) -> str:
    text = content.decode()
    if tag == _UTC_TIME:
        text = ("20" if text < "50" else "19") + text

    at = datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
    return f"{_MONTHS[at.month - 1]} {at.day:2} {at.time()} {at.year} GMT"


def _extension_values(extensions: bytes) -> Iterator[tuple[str, object]]:
    """Yields each value with its key in the description."""
    for _, extension in _elements(extensions):
        (_, kind), *_is_critical, (_, value) = _elements(extension)
        identifier = _identifier(kind)

        if identifier == _ALTERNATIVE_NAMES:
            for name in _elements(_first(value)):
                yield "subjectAltName", _general_name(*name)
        elif identifier == _AUTHORITY_ACCESS:
            for _, access in _elements(_first(value)):
                (_, method), (tag, location) = _elements(access)
                if tag == _URI and (key := _ACCESS_METHODS.get(_identifier(method))):
                    yield key, location.decode("latin-1")
        elif identifier == _REVOCATION_LISTS:
            for _, point in _elements(_first(value)):
                for tag, location in _elements(_field(_field(point, 0), 0)):
                    if tag == _URI:
                        yield "crlDistributionPoints", location.decode("latin-1")


def _general_name(tag: int, content: bytes) -> tuple[str, object]:
    if tag in _TEXT_NAMES:
        return _TEXT_NAMES[tag], content.decode("latin-1")
    if tag == _DIRECTORY_NAME:
        return "DirName", _name(_first(content))
    if tag != _ADDRESS:
        return "othername", "<unsupported>"

    if len(content) == 4:
        return "IP Address", str(ipaddress.IPv4Address(content))
    groups = (int.from_bytes(content[start : start + 2]) for start in range(0, len(content), 2))
    return "IP Address", ":".join(f"{group:X}" for group in groups)
