"""Hashes and key derivation."""

import hashlib
import hmac

from programs.observe import Given, Values, attempt

ALGORITHMS = [
    "md5",
    "sha1",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "sha3_256",
    "blake2b",
    "blake2s",
]


def hashes(given: Given) -> Values:
    for name in ALGORITHMS:
        for blob in given.blobs(3):
            yield name, blob, hashlib.new(name, blob).hexdigest(), hmac.digest(blob, b"text", name)
    yield hashlib.shake_128(b"text").hexdigest(20), hmac.compare_digest("a", "b")
    yield attempt(hashlib.new, "no-such-hash")


def pbkdf2(given: Given) -> Values:
    for blob in given.blobs(3):
        yield hashlib.pbkdf2_hmac("sha256", blob, b"salt", 100, 40)


def scrypt(given: Given) -> Values:
    yield hashlib.scrypt(given.blobs(1)[0], salt=b"salt", n=16, r=2, p=1)
