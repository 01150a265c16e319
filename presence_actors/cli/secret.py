"""`presence secret add | drop`: the two steps of a change of the cluster secret."""

import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.output import say
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.links.cluster_secret import ClusterSecret

_LINK_SECRET_BYTES: Final = 32

File = Annotated[Path, typer.Argument(help="The file of --secret-file. It is changed in place.")]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    group = typer.Typer(no_args_is_help=True, help="Change the cluster secret while zones run.")
    group.command()(add)
    group.command()(drop)
    app.add_typer(group, name="secret")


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


def _read(file: Path) -> "ClusterSecret":
    from presence_actors.actors.state_folder import LINK_SECRET_FILE
    from presence_actors.actors.zone_secret import parse_secret
    from presence_actors.cli.gateways import read_secret
    from presence_actors.links.cluster_secret import ClusterSecret

    if not file.exists():
        raise UsageError(
            f"there is no file {file}",
            remedy=f"name the file of --secret-file, or a copy of {LINK_SECRET_FILE} from the "
            "state folder",
        )
    return ClusterSecret.decode(parse_secret(read_secret(file, "secret-file"), str(file)))


def _write(file: Path, secret: "ClusterSecret", links: tuple[bytes, ...]) -> None:
    from presence_actors.actors.secret_files import write_secret

    try:
        write_secret(file.resolve(), type(secret)(secret.hashing, links).encode() + b"\n")
    except OSError as error:
        raise UsageError(
            f"{file} cannot be replaced ({error.strerror})", remedy="change a copy of it"
        ) from error
