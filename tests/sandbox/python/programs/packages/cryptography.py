from cryptography.fernet import Fernet
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.pbkdf2 import PBKDF2HMAC

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    message = given.blobs(1)[0]
    key = PBKDF2HMAC(hashes.SHA256(), 32, b"salt", 100).derive(b"password")
    yield key, AESGCM(key).encrypt(bytes(12), message, None)
    yield Ed25519PrivateKey.from_private_bytes(key).sign(message)

    fernet = Fernet(Fernet.generate_key())
    yield fernet.decrypt(fernet.encrypt(message))
    yield attempt(fernet.decrypt, b"forged")
