"""Files with keys are read as people save them, and their exact bytes stay valid."""

import base64
import codecs
import contextlib
import os
import random
import time
from pathlib import Path

import jwt
import pytest

from presence_actors.actors.health.monitor import modes_of
from presence_actors.cli.examine.checks import privacy_check
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.options.table import read_secret
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.keys import public_keys
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError
from presence_actors.links.certificates import load_credentials
from presence_actors.runtime.operator_files import plain_key
from presence_actors.signing.claims import AUDIENCE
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
        assert jwt.decode(token.strip(), key.material, key.algorithms, audience=AUDIENCE)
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


@pytest.mark.parametrize(
    ("owner", "mode", "is_private"),
    [(0, 0o440, True), (0, 0o640, True), (0, 0o660, False), (0, 0o444, False), (7, 0o440, False)],
)
def test_a_group_may_read_a_key_only_if_root_owns_it(
    owner, mode, is_private, tmp_path, monkeypatch
):
    def owned(path, **options):
        status = os.stat(path, **options)  # noqa: PTH116
        return os.stat_result((*status[:4], owner, *status[5:]))

    key = write_folder(tmp_path, "a", authority()) / "tls.key"
    key.chmod(mode)
    monkeypatch.setattr(Path, "stat", owned)
    for read in (lambda: load_credentials(tmp_path, "a"), lambda: read_secret(key, "key-file")):
        with contextlib.nullcontext() if is_private else pytest.raises(ConfigError, match="chmod"):
            read()
    [found] = modes_of([str(key)]).items()
    assert (privacy_check(*found).level == "ok") is is_private


def test_what_gets_published_is_no_secret(save):
    pair = KeyPair("one")
    for text in (
        jwks(pair).decode(),
        pair.certificate(),
        f"ssh-ed25519 AAAA{KEY}",
        f"https://{KEY}",
    ):
        with pytest.raises(ConfigError, match="use --jwt-public-keys"):
            verifier_of(save(text))
        for option in ("webhook_key_file", "secret_file", "metrics_token_file"):
            with pytest.raises(ConfigError, match="make a secret"):
                given_options(**{option: save(text)}).settings()


def test_a_huge_file_and_a_secret_that_can_verify_nothing_are_refused(tmp_path):
    (path := tmp_path / "key").touch(0o600)
    os.truncate(path, 200_000_000)
    with pytest.raises(ConfigError, match="so it is no key"):
        verifier_of(path)
    with pytest.raises(ConfigError, match="an encoded key"):
        TokenVerifier(f'{{"kty": "oct", "k": "{KEY}"}}'.encode())
