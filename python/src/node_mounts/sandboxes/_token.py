"""Decrypts the bearer token that a Pod publishes for its sandboxd. internal/sandbox/token.go encrypts it."""

import base64
import functools

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from .._errors import invalid_argument, mount_error
from .._types import Json

MESSAGE_PREFIX = "sandboxd-token:"


@functools.lru_cache(maxsize=8)  # validating a key is slow, and a service may create a client for each user
def load_key(pem: str) -> RSAPrivateKey:
    problem = "the token key is not an unencrypted RSA private key in the PEM format"
    try:
        key = load_pem_private_key(pem.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise invalid_argument("token_key", problem) from error
    if not isinstance(key, RSAPrivateKey):
        raise invalid_argument("token_key", problem)
    return key


def token_of(pod: Json, key: RSAPrivateKey | None) -> str | None:
    """Returns the Pod's token, or None if the Pod has not published one, as while it starts."""
    for status in pod.get("status", {}).get("initContainerStatuses", ()):
        message = status.get("state", {}).get("terminated", {}).get("message", "")
        if message.startswith(MESSAGE_PREFIX):
            return _decrypt(message.removeprefix(MESSAGE_PREFIX), pod["metadata"], key)
    return None


def _decrypt(encrypted: str, metadata: Json, key: RSAPrivateKey | None) -> str:
    if key is None:
        raise mount_error("TokenRefused", "the client has no token key")
    # The label makes this fail for a message that was copied from another Pod, whose token this Pod must not receive.
    padding = OAEP(MGF1(SHA256()), SHA256(), label=f"sandboxd {metadata['uid']}".encode())
    try:
        return key.decrypt(base64.b64decode(encrypted), padding).hex()
    except ValueError as error:
        problem = f"the client's token key does not decrypt the token of the Pod {metadata['name']}"
        raise mount_error("TokenRefused", problem) from error
