"""Encryption errors. No message contains key material."""

from dynamo.errors import CorruptData, DynamoError


class KeyUnavailable(DynamoError):
    """The right key is not at hand. The data may be intact, so it must not be discarded."""

    kind = "key unavailable"


class KeyFileError(KeyUnavailable):
    """The key file cannot be read or changed."""

    kind = "invalid key file"


class NoKeyFile(KeyUnavailable):
    """The data is encrypted, but no key file was given."""

    kind = "no key file"

    @staticmethod
    def for_key(key_id: int) -> NoKeyFile:
        """Return the error for data that needs this key."""
        return NoKeyFile(
            f"the data is encrypted with key {key_id}, but no key file was given; pass --key-file, "
            "or for a node set security.encryption_key_file"
        )


class UnknownKey(KeyUnavailable):
    """The key file has no key with the id that the data names."""

    kind = "unknown key"


class WrongKey(KeyUnavailable):
    """The key file has a different key under the id that the data names."""

    kind = "wrong key"


class DamagedCiphertext(CorruptData):
    """The data was altered or truncated, or was encrypted with other associated data."""
