"""Tests `presence cert`, and the checks of a zone's certificate files."""

from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError
from presence_actors.links.certificates import CertificateFolder, load_credentials
from tests.command_line import run_here
from tests.integration.links.certificates import DAY, authority, write_bundle, write_folder

CA = authority()


def with_password(folder: Path) -> None:
    encryption = serialization.BestAvailableEncryption(b"password")
    pem = CA.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
    )
    (folder / "tls.key").write_bytes(pem)


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (lambda path: (path / "tls.key").unlink(), "tls.key cannot be read"),
        (lambda path: (path / "tls.key").chmod(0o644), "tls.key can be read by others"),
        (lambda path: (path / "tls.key").write_bytes(CA.key_pem), "is not the key of tls.crt"),
        (with_password, "without a password"),
        (lambda path: (path / "tls.crt").write_text(""), "must hold a certificate and its key"),
        (lambda path: (path / "ca.crt").write_text("?"), "ca.crt must hold certificates"),
        (lambda path: write_bundle(path, authority()), "fails the check against ca.crt"),
        (lambda path: write_folder(path, "a", CA, life=-DAY), "certificate has expired"),
        (lambda path: write_folder(path, "b", CA), r"is not for zone a.*\(its zones: b\)"),
        (lambda path: write_folder(path, "*", CA), "lacks the DNS name a.presence.internal"),
    ],
)
def test_unfit_files_fail_a_start_and_leave_a_running_process_its_certificate(
    tmp_path: Path, spoil: Callable[[Path], object], cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    running = CertificateFolder(write_folder(tmp_path, "a", CA), "a")
    before = running.credentials
    spoil(tmp_path)
    with pytest.raises(ConfigError, match=cause) as refused:
        load_credentials(tmp_path, "a")
    running.reload()
    running.reload()
    assert running.credentials is before
    assert running.inspect().trouble == refused.value.constraint
    assert caplog.text.count("CertificateRefused") == 1


@pytest.mark.slow
def test_cert_makes_a_ca_once_and_renews_certificates(tmp_path: Path) -> None:
    made = run_here("cert", "a", "b", "--dir", str(tmp_path), "--days", "1")
    assert "made a CA" in made.stdout
    a, b = (load_credentials(tmp_path / zone, zone) for zone in "ab")
    assert "made a CA" not in run_here("cert", "a", "--dir", str(tmp_path)).stdout
    renewed = load_credentials(tmp_path / "a", "a")
    assert renewed.certificate.expires > a.certificate.expires + 300 * 86_400_000
    assert renewed.contexts.authorities == b.contexts.authorities
    assert (tmp_path / "ca.key").stat().st_mode & 0o777 == 0o600
    assert {path.name for path in (tmp_path / "a").iterdir()} == {"ca.crt", "tls.crt", "tls.key"}


@pytest.mark.slow
def test_cert_never_replaces_a_part_of_a_ca(tmp_path: Path) -> None:
    write_bundle(tmp_path, CA)
    assert "ca.key cannot be used" in run_here("cert", "a", "--dir", str(tmp_path)).stderr
    (tmp_path / "ca.key").write_bytes(authority().key_pem)
    assert "are not a CA" in run_here("cert", "a", "--dir", str(tmp_path)).stderr
    assert run_here("cert", "../a", "--dir", str(tmp_path)).returncode == 2
    assert (tmp_path / "ca.crt").read_bytes() == CA.certificate_pem


@pytest.mark.parametrize("options", [{"link_tls": "certs/a"}, {"link_tls_inside": True}])
def test_options_of_tls_that_cannot_work_are_refused(options: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match="link_tls"):
        ClusterConfig(**options).check()
