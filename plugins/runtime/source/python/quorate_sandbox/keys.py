"""The key derivation functions that `hashlib` otherwise takes from OpenSSL."""

import hashlib
import hmac
import itertools
import struct
from typing import Any

_WORD = 0xFFFF_FFFF
# The default limit of OpenSSL.
_MEMORY_MAX = 32 << 20
# RFC 7914, section 3: the words of each quarter round, for the columns and then for the rows.
_QUARTERS = [
    *((0, 4, 8, 12), (5, 9, 13, 1), (10, 14, 2, 6), (15, 3, 7, 11)),
    *((0, 1, 2, 3), (5, 6, 7, 4), (10, 11, 8, 9), (15, 12, 13, 14)),
] * 4


def install() -> None:
    module: Any = hashlib
    module.pbkdf2_hmac = pbkdf2_hmac
    module.scrypt = scrypt
    module.__all__ += ("pbkdf2_hmac",)


def pbkdf2_hmac(
    hash_name: str, password: bytes, salt: bytes, iterations: int, dklen: int | None = None
) -> bytes:
    """RFC 8018, section 5.2."""
    password = bytes(memoryview(password))
    salt = bytes(memoryview(salt))
    size = hashlib.new(hash_name).digest_size
    length = size if dklen is None else dklen
    if iterations < 1:
        raise ValueError("iteration value must be greater than 0.")
    if length < 1:
        raise ValueError("key length must be greater than 0.")

    keyed = hmac.new(password, digestmod=hash_name)
    key = b""
    for number in itertools.count(1):
        block = salt + number.to_bytes(4)
        mixed = 0
        for _ in range(iterations):
            mac = keyed.copy()
            mac.update(block)
            block = mac.digest()
            mixed ^= int.from_bytes(block)

        key += mixed.to_bytes(size)
        if len(key) >= length:
            break
    return key[:length]


def scrypt(
    password: bytes, *, salt: bytes, n: int, r: int, p: int, maxmem: int = 0, dklen: int = 64
) -> bytes:
    """RFC 7914, section 6."""
    if n < 2 or n & (n - 1):
        raise ValueError("n must be a power of 2.")
    if r < 1 or p < 1 or n >> 16 * r or 128 * r * (n + 2 + p) > (maxmem or _MEMORY_MAX):
        raise ValueError("Invalid parameter combination for n, r, p, maxmem.")

    size = 128 * r
    blocks = pbkdf2_hmac("sha256", password, salt, 1, p * size)
    mixed = (_ro_mix(blocks[start : start + size], n) for start in range(0, p * size, size))
    return pbkdf2_hmac("sha256", password, b"".join(mixed), 1, dklen)


def _ro_mix(block: bytes, n: int) -> bytes:
    earlier = []
    for _ in range(n):
        earlier.append(block)
        block = _block_mix(block)

    for _ in range(n):
        index = int.from_bytes(block[-64:], "little") % n
        block = _block_mix(_xor(block, earlier[index]))
    return block


def _block_mix(block: bytes) -> bytes:
    parts = []
    part = block[-64:]
    for start in range(0, len(block), 64):
        part = _salsa(_xor(part, block[start : start + 64]))
        parts.append(part)
    return b"".join(parts[::2] + parts[1::2])


def _salsa(part: bytes) -> bytes:
    original = struct.unpack("<16I", part)
    words = list(original)
    for a, b, c, d in _QUARTERS:
        for target, left, right, bits in ((b, a, d, 7), (c, b, a, 9), (d, c, b, 13), (a, d, c, 18)):
            total = (words[left] + words[right]) & _WORD
            words[target] ^= (total << bits) & _WORD | total >> (32 - bits)

    sums = ((new + old) & _WORD for new, old in zip(words, original, strict=True))
    return struct.pack("<16I", *sums)


def _xor(left: bytes, right: bytes) -> bytes:
    return (int.from_bytes(left) ^ int.from_bytes(right)).to_bytes(len(left))
