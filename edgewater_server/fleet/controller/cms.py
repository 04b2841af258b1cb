"""Encode a message that is encrypted to an EC key as CMS (RFC 5652 and 5753), which `openssl cms -decrypt` reads.

`cryptography` writes CMS only for RSA keys, and starting `openssl` for each device would stall the controller.
The algorithms are fixed: ephemeral-static ECDH with the X9.63 KDF on SHA-256, AES-256 key wrap and AES-256-CBC. The
ciphertext is not authenticated here; the signature of the desired state covers it.
"""

# ASN.1 tags.
_INTEGER = 0x02
_BIT_STRING = 0x03
_OCTET_STRING = 0x04
_OBJECT_ID = 0x06
_SEQUENCE = 0x30
_SET = 0x31
_FIELD_0 = 0xA0
_FIELD_1 = 0xA1
_FIELD_2 = 0xA2
_PRIMITIVE_FIELD_0 = 0x80


def _der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes([tag, 0x80 + len(length)]) + length + content


def _integer(value: int) -> bytes:
    return _der(_INTEGER, value.to_bytes(value.bit_length() // 8 + 1))


_DATA = _der(_OBJECT_ID, bytes.fromhex("2a864886f70d010701"))
_ENVELOPED_DATA = _der(_OBJECT_ID, bytes.fromhex("2a864886f70d010703"))
_EC_PUBLIC_KEY = _der(_OBJECT_ID, bytes.fromhex("2a8648ce3d0201"))
_ECDH_SHA256_KDF = _der(_OBJECT_ID, bytes.fromhex("2b8104010b01"))
_AES256_CBC = _der(_OBJECT_ID, bytes.fromhex("60864801650304012a"))
_AES256_WRAP = _der(_SEQUENCE, _der(_OBJECT_ID, bytes.fromhex("60864801650304012d")))

KEY_DERIVATION_INFO = _der(_SEQUENCE, _AES256_WRAP, _der(_FIELD_2, _der(_OCTET_STRING, (256).to_bytes(4))))
"""The ECC-CMS-SharedInfo from which both sides derive the key that wraps the content key."""


def encode_envelope(
    *, issuer: bytes, serial: int, sender_point: bytes, wrapped_key: bytes, iv: bytes, ciphertext: bytes
) -> bytes:
    """Return EnvelopedData (DER) for the certificate with this `issuer` (DER) and `serial` number."""
    recipient = _der(
        _FIELD_1,
        _integer(3),
        _der(_FIELD_0, _der(_FIELD_1, _der(_SEQUENCE, _EC_PUBLIC_KEY), _der(_BIT_STRING, b"\0", sender_point))),
        _der(_SEQUENCE, _ECDH_SHA256_KDF, _AES256_WRAP),
        _der(_SEQUENCE, _der(_SEQUENCE, _der(_SEQUENCE, issuer, _integer(serial)), _der(_OCTET_STRING, wrapped_key))),
    )
    content = _der(
        _SEQUENCE, _DATA, _der(_SEQUENCE, _AES256_CBC, _der(_OCTET_STRING, iv)), _der(_PRIMITIVE_FIELD_0, ciphertext)
    )
    enveloped = _der(_SEQUENCE, _integer(2), _der(_SET, recipient), content)
    return _der(_SEQUENCE, _ENVELOPED_DATA, _der(_FIELD_0, enveloped))
