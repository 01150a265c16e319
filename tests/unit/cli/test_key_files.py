"""Files with keys are read as people save them, and their exact bytes stay valid."""

import base64
import codecs
import random
import time

import jwt
import pytest

from presence_actors.cli.options.flags import given_options
from presence_actors.edge.auth.keys import public_keys
from presence_actors.edge.auth.tokens import AUDIENCE, TokenRefused, TokenVerifier
from presence_actors.links.certificates import load_credentials
from presence_actors.runtime.saved_text import plain_key
from tests.command_line import run_here
from tests.integration.links.certificates import authority, write_folder
from tests.key_pairs import KeyPair, jwks

KEY = "0123456789abcdef" * 4
WAYS = {
    "unix": str.encode,
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "unmarked": lambda text: text.encode("utf-16-le"),
}


@pytest.fixture(params=WAYS)
def save(request, tmp_path):
    def write(text: str, path=tmp_path / "key"):
        path.write_bytes(WAYS[request.param](text))
        path.chmod(0o600)
        return path

    return write


def signed(key: bytes) -> str:
    now = int(time.time())
    return jwt.encode({"sub": "alice", "aud": AUDIENCE, "iat": now, "exp": now + 600}, key)


def verifier_of(path) -> TokenVerifier:
    return TokenVerifier(given_options(jwt_key_file=path).settings().token_key.value)


def test_a_token_is_valid_with_the_text_of_the_key_and_with_the_exact_bytes(save):
    path = save(KEY + "\n")
    verifier = verifier_of(path)
    for key in (KEY.encode(), KEY.encode() + b"\n", path.read_bytes(), path.read_bytes().strip()):
        assert verifier.verify(signed(key)).user == "alice"
    with pytest.raises(TokenRefused):
        verifier.verify(signed(KEY.upper().encode()))


def test_a_command_signs_with_the_text_of_the_key(save):
    token = run_here("token", "alice", "--key-file", str(save(KEY + "\n"))).stdout.strip()
    assert TokenVerifier(KEY.encode()).verify(token).user == "alice"


def test_a_key_that_is_long_enough_only_in_utf_16_opens_only_with_its_exact_bytes(tmp_path):
    path = tmp_path / "key"
    path.write_bytes(KEY[:20].encode("utf-16"))
    path.chmod(0o600)
    token = run_here("token", "alice", "--key-file", str(path)).stdout.strip()
    assert jwt.decode(token, path.read_bytes(), ["HS256"], audience=AUDIENCE)
    assert verifier_of(path).verify(token).user == "alice"


@pytest.mark.parametrize("start", [b"", codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF8])
def test_random_bytes_are_never_taken_for_text(start):
    chance = random.Random(1)
    for _ in range(500):
        key = start + chance.randbytes(32)
        assert plain_key(key) == key.strip()


def test_every_copy_of_a_link_secret_or_a_metrics_token_is_the_same(save):
    path = save(KEY.upper() + "\n")
    settings = given_options(secret_file=path, metrics_token_file=path).settings()
    assert settings.link_secret.value == bytes.fromhex(KEY)
    assert settings.metrics_token.value == KEY.upper().encode()
    lines = f"hash={KEY}\nlink={KEY[::-1]}"
    assert given_options(secret_file=save(lines)).settings().link_secret.value == lines.encode()


@pytest.mark.parametrize("prefix", ["whsec_", "WHSEC_"])
def test_webhooks_are_signed_with_each_key_and_with_bytes_that_are_not_plain(save, prefix):
    keys = [b"n" * 32, b"o" * 32]
    path = save("".join(f"{prefix}{base64.b64encode(key).decode()}\n" for key in keys))
    exact = path.read_bytes().strip()
    signing = [key.value for key in given_options(webhook_key_file=path).settings().webhook_keys]
    assert signing == keys + ([] if exact.startswith(b"whsec_") else [exact])


def test_public_and_private_keys(save):
    pair = KeyPair("one")
    token = run_here("token", "alice", "--key-file", str(save(pair.private_pem.decode()))).stdout
    for document in (pair.public_pem, jwks(pair)):
        [key] = public_keys(save(document.decode()).read_bytes())
        assert jwt.decode(token.strip(), key.material, [key.algorithm], audience=AUDIENCE)
    with pytest.raises(ValueError, match="private key"):
        public_keys(save(pair.private_pem.decode()).read_bytes())


def test_certificates_and_a_bundle_that_is_joined_from_two_files(save, tmp_path):
    folder = write_folder(tmp_path, "a", authority())
    for name in ("tls.crt", "tls.key", "ca.crt"):
        save((folder / name).read_text(), folder / name)
    other = save(authority().certificate_pem.decode()).read_bytes()
    (folder / "ca.crt").write_bytes(other + (folder / "ca.crt").read_bytes())
    credentials = load_credentials(folder, "a")
    assert (credentials.certificate.zones, len(credentials.contexts.authorities)) == ({"a"}, 2)
