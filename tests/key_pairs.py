"""Key pairs for tests, and a server on loopback that publishes them as a provider does."""

import asyncio
import datetime as dt
import json
import time
from typing import Self

import jwt
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from presence_actors.config import IdentityProvider

ISSUER = "https://login.example/"
_GENERATORS = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "ES512": lambda: ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}


class KeyPair:
    def __init__(self, kid: str, algorithm: str = "EdDSA", private=None) -> None:
        self.kid, self.algorithm = kid, algorithm
        self.private = private or _GENERATORS[algorithm]()
        public, pem = self.private.public_key(), serialization.Encoding.PEM
        self.jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(public, as_dict=True) | {"kid": kid}
        self.public_pem = public.public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)
        self.private_pem = self.private.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def certificate(self) -> str:
        """Return a self-signed certificate of an EdDSA pair, in PEM."""
        name, now = x509.Name.from_rfc4514_string(f"CN={self.kid}"), dt.datetime.now(dt.UTC)
        builder = x509.CertificateBuilder(name, name, self.private.public_key(), 1, now, now)
        return builder.sign(self.private, None).public_bytes(serialization.Encoding.PEM).decode()

    def sign(self, header: dict | None = None, **claims: object) -> str:
        """Return a provider's token for alice, a minute old. A claim of None is left out."""
        now = int(time.time())
        usual = {"iss": ISSUER, "aud": "chat", "sub": "alice", "iat": now - 60, "exp": now + 600}
        given = {name: value for name, value in (usual | claims).items() if value is not None}
        header = {"kid": self.kid} if header is None else header
        return jwt.PyJWS().encode(json.dumps(given).encode(), self.private, self.algorithm, header)


def jwks(*pairs: KeyPair) -> bytes:
    return json.dumps({"keys": [pair.jwk for pair in pairs]}).encode()


def provider(source: object, **settings: object) -> IdentityProvider:
    return IdentityProvider(
        **{"jwks": str(source), "issuer": ISSUER, "audience": "chat"} | settings
    )


class KeyServer:
    """Answers every GET with `status` and `body`, once `answering` is set."""

    def __init__(self, body: bytes) -> None:
        self.body, self.status = body, 200
        self.paths: list[str] = []
        self.answering = asyncio.Event()
        self.answering.set()
        self._runner = web.ServerRunner(web.Server(self._answer, handler_cancellation=True))

    async def __aenter__(self) -> Self:
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{self._runner.addresses[0][1]}/keys"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        self.paths.append(request.path)
        await self.answering.wait()
        return web.Response(status=self.status, body=self.body, headers={"Location": "/moved"})
