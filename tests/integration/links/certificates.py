"""Writes the certificate folders of zones, for tests."""

import datetime as dt
from pathlib import Path

from presence_actors.actors.local.secret_files import write_secret
from presence_actors.links.authority import KeyPair, issue, new_authority

DAY = dt.timedelta(days=1)


def authority() -> KeyPair:
    """Return a CA that is a week old."""
    return new_authority(dt.datetime.now(dt.UTC) - 7 * DAY)


def write_folder(
    folder: Path, zone: str, ca: KeyPair, *also_trusted: KeyPair, life: dt.timedelta = DAY
) -> Path:
    """Write a certificate that was made two days ago, and has `life` left."""
    pair = issue(ca, zone, dt.datetime.now(dt.UTC) - 2 * DAY, 2 * DAY + life)
    folder.mkdir(exist_ok=True)
    write_bundle(folder, ca, *also_trusted)
    write_secret(folder / "tls.crt", pair.certificate_pem)
    write_secret(folder / "tls.key", pair.key_pem)
    return folder


def write_bundle(folder: Path, *trusted: KeyPair) -> None:
    write_secret(folder / "ca.crt", b"".join(one.certificate_pem for one in trusted))
