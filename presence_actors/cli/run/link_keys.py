"""`presence cert | secret`: make the certificates and change the secret that protect peer links."""

from __future__ import annotations

import datetime as dt
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.output import say
from presence_actors.config import check_zone
from presence_actors.errors import UsageError
from presence_actors.runtime.operator_files import plain_pem

if TYPE_CHECKING:
    from presence_actors.links.authority import KeyPair
    from presence_actors.links.cluster_secret import ClusterSecret

_CA_KEY_FILE: Final = "ca.key"
_LINK_SECRET_BYTES: Final = 32

File = Annotated[
    Path, typer.Argument(description="The file of --secret-file. It is changed in place.")
]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(cert)
    group = typer.Typer(
        no_args_is_help=True, description="Change the cluster secret while zones run."
    )
    group.command()(add)
    group.command()(drop)
    app.add_typer(group, name="secret")


def cert(
    zones: Annotated[
        list[str], typer.Argument(metavar="ZONE...", description="Zones, such as a b.")
    ],
    *,
    folder: Annotated[
        Path, typer.Option("--dir", description="Folder of the CA; each zone gets a folder in it.")
    ] = Path("certs"),
    days: Annotated[int, typer.Option(ge=1, le=3650, description="Days until they expire.")] = 365,
) -> None:
    """Make or renew the certificates of zones, for up --link-tls. Makes a CA if there is none.

    With your own CA, put three files in PEM into a zone's folder. `tls.crt` has the certificate and
    any intermediates, with exactly `ZONE.presence.internal` as an alternative DNS name, which need
    not resolve. Any extended key usages must include `serverAuth` and `clientAuth`. `tls.key` is
    private, and has no password. `ca.crt` has the roots of all zones; each can certify any zone.

    `presence status` in the dialling zone shows why a handshake fails. A certificate is not
    accepted if it has expired, or if its CA is missing from the other zone's `ca.crt`.
    """
    from presence_actors.actors.local.secret_files import write_secret
    from presence_actors.links.authority import issue
    from presence_actors.links.certificates import CA_FILE, CERTIFICATE_FILE, KEY_FILE

    for zone in zones:
        check_zone(zone)
    now = dt.datetime.now(dt.UTC)
    try:
        authority = _authority(folder, now)
        for zone in zones:
            pair, path = issue(authority, zone, now, dt.timedelta(days=days)), folder / zone
            path.mkdir(mode=0o700, exist_ok=True)
            write_secret(path / CA_FILE, (folder / CA_FILE).read_bytes())
            write_secret(path / KEY_FILE, pair.key_pem)
            write_secret(path / CERTIFICATE_FILE, pair.certificate_pem)
            until = pair.certificate.not_valid_after_utc.date()
            say(f"zone {zone}, valid until {until}: presence up --zone {zone} --link-tls {path}")
    except OSError as error:
        raise UsageError(f"{error.filename} cannot be used ({error.strerror})") from error


def _authority(folder: Path, now: dt.datetime) -> KeyPair:
    """Return the CA in the folder. Make one only if the folder has no part of a CA."""
    from presence_actors.actors.local.secret_files import write_secret
    from presence_actors.links.authority import KeyPair, new_authority
    from presence_actors.links.certificates import CA_FILE

    certificate, key = folder / CA_FILE, folder / _CA_KEY_FILE
    if not certificate.exists() and not key.exists():
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        authority = new_authority(now)
        write_secret(key, authority.key_pem)
        write_secret(certificate, authority.certificate_pem)
        say(f"made a CA; keep {key} off the servers, since it can certify any zone")
        return authority
    remedy = "make a new CA in another --dir"
    try:
        authority = KeyPair.from_pem(*(plain_pem(one.read_bytes()) for one in (certificate, key)))
    except ValueError as error:
        reason = f"{certificate} and {key} are not a CA that presence cert made"
        raise UsageError(reason, remedy=remedy) from error
    if authority.certificate.not_valid_after_utc <= now:
        raise UsageError(f"the CA in {certificate} has expired", remedy=remedy)
    return authority


# The two steps of a change of the cluster secret.


def add(file: File) -> None:
    """Add a new link secret to a secret file, beside the old one."""
    secret = _read(file)
    if len(secret.links) > 1:
        raise UsageError(
            f"{file} has a new and an old link secret already",
            remedy=f"restart all zones with it, then run: presence secret drop {file}",
        )
    _write(file, secret, (secrets.token_bytes(_LINK_SECRET_BYTES), *secret.links))
    say(f"{file} has a new link secret beside the old one")
    say(f"copy it to all zones, and run in each: presence restart --rolling --secret-file {file}")
    say(f"after the last zone: presence secret drop {file}")


def drop(file: File) -> None:
    """Remove the old link secret from a secret file, once all zones have the new one."""
    secret = _read(file)
    if len(secret.links) > 1:
        _write(file, secret, secret.links[:1])
    say(f"{file} has no old link secret")
    say(f"copy it to all zones, and run in each: presence restart --rolling --secret-file {file}")


def _read(file: Path) -> ClusterSecret:
    from presence_actors.actors.local.state_folder import LINK_SECRET_FILE, parse_secret
    from presence_actors.cli.options.table import read_secret
    from presence_actors.links.cluster_secret import ClusterSecret

    if not file.exists():
        raise UsageError(
            f"there is no file {file}",
            remedy=f"name the file of --secret-file, or a copy of {LINK_SECRET_FILE} from the "
            "state folder",
        )
    return ClusterSecret.decode(parse_secret(read_secret(file, "secret-file"), str(file)))


def _write(file: Path, secret: ClusterSecret, links: tuple[bytes, ...]) -> None:
    from presence_actors.actors.local.secret_files import write_secret

    try:
        write_secret(file.resolve(), type(secret)(secret.hashing, links).encode() + b"\n")
    except OSError as error:
        raise UsageError(
            f"{file} cannot be replaced ({error.strerror})", remedy="change a copy of it"
        ) from error
