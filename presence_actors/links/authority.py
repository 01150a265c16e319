"""Makes certificates: those of zones for `presence cert`, and self-signed ones. Keys are P-256."""

import datetime as dt
from typing import Final, NamedTuple, Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from presence_actors.links.tls import ZONE_SUFFIX

_AUTHORITY_LIFE: Final = dt.timedelta(days=3650)
#: A certificate is valid from this long before it is made, for machines whose clocks are behind.
_BACKDATED: Final = dt.timedelta(hours=1)


class KeyPair(NamedTuple):
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def from_pem(cls, certificate: bytes, key: bytes) -> Self:
        """Read the output of `certificate_pem` and `key_pem`.

        Raises:
            ValueError: The text is anything else.
        """
        try:
            private = serialization.load_pem_private_key(key, password=None)
        except (TypeError, UnsupportedAlgorithm) as error:
            raise ValueError(str(error)) from error
        if isinstance(private, ec.EllipticCurvePrivateKey):
            for one in x509.load_pem_x509_certificates(certificate):
                if one.public_key() == private.public_key():
                    return cls(one, private)
        raise ValueError("no certificate has this elliptic-curve key")

    @property
    def certificate_pem(self) -> bytes:
        """The certificate in PEM."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        """The key in PEM, without a password."""
        return self.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


def new_authority(now: dt.datetime) -> KeyPair:
    """Return a new CA. Its name is unique, so that a bundle can hold an old and a new one."""
    key = ec.generate_private_key(ec.SECP256R1())
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest.hex()
    name = _name(f"presence CA {key_id[:8]}")
    builder = _builder(name, key, now, now + _AUTHORITY_LIFE, is_authority=True).issuer_name(name)
    return KeyPair(builder.sign(key, hashes.SHA256()), key)


def issue(authority: KeyPair, zone: str, now: dt.datetime, life: dt.timedelta) -> KeyPair:
    """Return a new key and a certificate for a zone. It expires no later than its CA."""
    key, name = ec.generate_private_key(ec.SECP256R1()), zone + ZONE_SUFFIX
    life = min(life, authority.certificate.not_valid_after_utc - now)
    both_ends = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    builder = (
        _builder(_name(name), key, now, now + life, is_authority=False)
        .issuer_name(authority.certificate.subject)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(x509.ExtendedKeyUsage(both_ends), critical=False)
        .add_extension(signer, critical=False)
    )
    return KeyPair(builder.sign(authority.key, hashes.SHA256()), key)


def self_signed(now: dt.datetime) -> KeyPair:
    """Return a new key and a certificate that vouches for nothing."""
    key, name = ec.generate_private_key(ec.SECP256R1()), _name("presence")
    builder = _builder(name, key, now, now + _AUTHORITY_LIFE, is_authority=False).issuer_name(name)
    return KeyPair(builder.sign(key, hashes.SHA256()), key)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _builder(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    now: dt.datetime,
    end: dt.datetime,
    *,
    is_authority: bool,
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    constraints = x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(end)
        .add_extension(constraints, critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
