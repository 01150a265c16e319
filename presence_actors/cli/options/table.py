"""The options of a cluster. Flags, keys of the configuration file and `config show` derive from it.

To add an option, add a field to `ClusterConfig` and an entry to `OPTIONS`. A secret has its field
in `Settings` instead, and its entry has a `load` function.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from presence_actors.cli.quantities import parse_choice, parse_switch
from presence_actors.config import NO_DATA, LogFormat, LogLevel, SocketLibrary, Times
from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.operator_files import exposure, plain_key, public_form

if TYPE_CHECKING:
    from presence_actors.actors.settings import Secret

OFF: Final = "off"
_VARIABLE: Final = re.compile(r"\$(?:[A-Za-z_]\w*|\{[^}]+\}|\(\w+\))")
_SECRET_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True)
class Kind:
    """The type of an option's flag, and how a given value becomes that of its field."""

    flag_type: Any
    #: Takes the option's name and the value from a flag or a file. Raises `ConfigError`.
    read: Callable[[str, Any], Any]
    metavar: str | None = None
    #: Returns a text that `read` takes.
    write: Callable[[Any], str] = str
    #: For a path: takes the name, the result of `read`, and the folder in which it starts.
    locate: Callable[[str, str, Path], str] | None = None


@dataclass(frozen=True)
class Option:
    """One option: the flag `--link-host`, and the key `link_host` in a file."""

    name: str
    kind: Kind
    help: str
    #: The path of its field from `Settings`, if that is not `config.NAME`.
    field: str = ""
    #: For a file with a secret: takes its path and the flag's name, and returns the field's value.
    load: Callable[[Path, str], object] | None = None
    #: Whether `--help` shows the field's default. Off if that depends on other options.
    shows_default: bool = True
    #: The heading under which `--help` lists the flag.
    panel: str | None = None

    @property
    def dashed(self) -> str:
        """The flag's name, without the leading dashes."""
        return self.name.replace("_", "-")

    @property
    def path(self) -> list[str]:
        """The attributes that lead from `Settings` to the field."""
        return (self.field or f"config.{self.name}").split(".")

    def read(self, given: object, folder: Path) -> Any:  # noqa: ANN401  # by its kind
        """Return the value of the field. Relative paths start in `folder`.

        Raises:
            ConfigError: The value is of another kind.
        """
        value = self.kind.read(self.name, given)
        return self.kind.locate(self.name, value, folder) if self.kind.locate else value


# The kinds of values.


def _number(name: str, value: object) -> int:
    if isinstance(value, bool) or not re.fullmatch(r"-?[0-9]{1,20}", str(value).strip()):
        raise ConfigError(name, value, "must be a whole number")
    return int(str(value))


def _port_or_off(name: str, value: object) -> int | None:
    if value is False or str(value).strip().lower() == OFF:
        return None
    try:
        return _number(name, value)
    except ConfigError:
        raise ConfigError(name, value, "must be a port, or off") from None


def _text(name: str, value: object) -> str:
    if not isinstance(value, str | Path) or "\0" in str(value):
        raise ConfigError(name, value, "must be text in quotes")
    return str(value).strip()


def _texts(name: str, value: object) -> list[str]:
    """Read a list, or one text with commas or spaces between its items."""
    items = value.replace(",", " ").split() if isinstance(value, str) else value
    if not isinstance(items, list | tuple) or not all(isinstance(item, str) for item in items):
        raise ConfigError(name, value, 'must be a list of texts, such as ["one", "two"]')
    return [item.strip() for item in items]


def _scopes(name: str, value: object) -> list[str]:
    return sorted({"presence:" + one.removeprefix("presence:") for one in _texts(name, value)})


def _path(name: str, text: str, folder: Path) -> str:
    """Return an absolute path. Links stay unresolved, so that replacing one changes the file."""
    try:
        path = text and str((folder / Path(text).expanduser()).absolute())
    except RuntimeError:
        raise ConfigError(name, text, "must not start with the home of an unknown user") from None
    # Expanding it would leave behind the records in a folder that really has this name.
    if (variable := _VARIABLE.search(text)) and not os.path.lexists(path):
        raise ConfigError(
            name, text, f"{variable[0]} is not expanded; write the path in full, or start it with ~"
        )
    return path


def _key_source(name: str, text: str, folder: Path) -> str:
    from presence_actors.edge.auth.key_cache import is_address

    return text if is_address(text) else _path(name, text, folder)


def _place(name: str, text: str, folder: Path) -> str:
    return text if "://" in text else _path(name, text, folder)


def _data(name: str, text: str, folder: Path) -> str:
    if not text:
        raise ConfigError(name, text, "must be a folder, or none")
    return NO_DATA if text.lower() == NO_DATA else str(Path(_path(name, text, folder)).resolve())


def host_or(word: str) -> Kind:
    """Return the kind that takes a host, or this word in any letter case."""

    def read(name: str, value: object) -> str:
        text = _text(name, value)
        return word if text.lower() == word else text

    return Kind(str, read)


def choice(among: type[StrEnum]) -> Kind:
    """Return the kind that takes one member of an enumeration, in any letter case."""
    return Kind(among, partial(parse_choice, among))


NUMBER: Final = Kind(int, _number)
PORT_OR_OFF: Final = Kind(str, _port_or_off, "PORT|off")
SWITCH: Final = Kind(bool, parse_switch)
TEXT: Final = Kind(str, _text)
TEXTS: Final = Kind(list[str], _texts)
SCOPES: Final = Kind(list[str], _scopes)
FILE: Final = Kind(Path, _text, locate=_path)
FOLDER: Final = Kind(Path, _text, "DIR", locate=_path)
KEY_SOURCE: Final = Kind(str, _text, "FILE|URL", locate=_key_source)
PLACE: Final = Kind(str, _text, "DIR|URL", locate=_place)
DATA: Final = Kind(str, _text, "DIR", locate=_data)


# Files with secrets.


def read_secret(path: Path, option: str) -> bytes:
    """Read a secret from a private file.

    Raises:
        ConfigError: Other users have access to the file, or it is too long.
        UsageError: The file cannot be read.
    """
    try:
        with path.open("rb") as file:
            if complaint := exposure(path):
                raise ConfigError(option, str(path), _for_job(path) or complaint)
            content = file.read(_SECRET_BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(f"--{option} {path} cannot be read ({error.strerror})") from error
    if len(content) > _SECRET_BYTES_MAX:
        raise ConfigError(
            option, str(path), f"has more than {_SECRET_BYTES_MAX} bytes, so it is no key"
        )
    return content.strip()


def _for_job(path: Path) -> str | None:
    """Return the complaint about a key in a job's folder. Ray knows one by names and contents."""
    from presence_actors.actors.release import is_temporary

    if not is_temporary(str(path)):
        return None
    return (
        "can be read by other users; in the folder that you submit, run: "
        f"chmod 600 {path.name}; echo >>{path.name} (or Ray would reuse its copy)"
    )


def _unpublished(path: Path, option: str) -> bytes:
    content = read_secret(path, option)
    if form := public_form(content):
        raise ConfigError(
            option, str(path), f"has {form}; make a secret with: openssl rand -hex 32"
        )
    return content


def _token_key(path: Path, option: str) -> Secret:
    from presence_actors.actors.settings import Secret

    return Secret(read_secret(path, option))


def _bearer_token(path: Path, option: str) -> Secret:
    from presence_actors.actors.settings import Secret

    return Secret(plain_key(_unpublished(path, option)))


def _link_secret(path: Path, option: str) -> Secret:
    from presence_actors.actors.local.state_folder import parse_secret
    from presence_actors.actors.settings import Secret

    return Secret(parse_secret(_unpublished(path, option), str(path)))


def _webhook_keys(path: Path, option: str) -> tuple[Secret, ...]:
    from presence_actors.actors.settings import Secret
    from presence_actors.signing.webhooks import webhook_keys

    return tuple(map(Secret, webhook_keys(_unpublished(path, option))))


# The table.


def _count(name: str, text: str) -> Option:
    return Option(name, NUMBER, text, shows_default=False)


def _provider(name: str, field: str, kind: Kind, text: str) -> Option:
    return Option(name, kind, text, field=f"config.idp.{field}", panel=_PROVIDER)


_PROVIDER: Final = "Identity provider"
_METRICS: Final = "Metrics"
_LOGS: Final = "Logs"

#: Selects the Ray, so `Settings` has no field for it.
ADDRESS: Final = Option(
    "address", host_or("auto"), "Address of a running Ray, HOST:PORT or auto. Default: a local Ray."
)

OPTIONS: Final = (
    _count("nodes", "Number of processes that each serve clients and store replicas; default 2."),
    _count(
        "nodes_per_machine",
        "Instead of nodes: run this many on each machine, behind the port below --port.",
    ),
    Option("shards", NUMBER, "Number of shards."),
    _count("replicas", "Number of replicas per shard; default 2, or 1 on a single node."),
    Option("machine_label", TEXT, "Use only the machines with this label of Ray, KEY=VALUE."),
    Option("rack_label", TEXT, "Key of Ray's label for racks or availability zones."),
    Option("port", NUMBER, "First of the gateways' consecutive ports."),
    Option("host", TEXT, "Host that gateways listen on."),
    Option(
        "link_host",
        host_or("node"),
        "Host that peer links listen on; `node` for each Ray node's address.",
        shows_default=False,
    ),
    Option(
        "link_port", NUMBER, "First of the workers' consecutive link ports; 0 picks free ports."
    ),
    Option("zone", TEXT, "Zone name of the cluster."),
    Option("join", TEXTS, "Join another zone at this link address, HOST:PORT; repeatable."),
    Option(
        "secret_file",
        FILE,
        "File with the link secret shared by all zones, mode 0600.",
        field="link_secret",
        load=_link_secret,
    ),
    Option("link_tls", FOLDER, "Prove each link's zone with these certificates; see `cert`."),
    Option("link_tls_inside", SWITCH, "Use them within the zone, even where plain links would do."),
    Option(
        "trusted_network",
        SWITCH,
        "Beyond loopback, accept Ray without a token and links without TLS.",
    ),
    ADDRESS,
    Option(
        "data",
        DATA,
        "Folder for intents and last-seen times, on each machine; `none` for memory only. "
        "Default: in the state folder.",
    ),
    Option(
        "backups",
        PLACE,
        "Folder or bucket, such as s3://NAME/presence, for hourly backups and one at each stop.",
    ),
    Option("share_data", SWITCH, "Start empty even if that folder has another zone's records."),
    Option(
        "times",
        choice(Times),
        "Preset of the timing settings; quick reports a silent device within 20 s. "
        "Also $PRESENCE_TIMES. --knob overrides it.",
    ),
    Option("faults", SWITCH, "Allow `presence fault`."),
    Option(
        "jwt_key_file",
        FILE,
        "File with the key of client tokens, 32 bytes or more, mode 0600.",
        field="token_key",
        load=_token_key,
    ),
    Option(
        "jwt_old_key_file",
        FILE,
        "File with a second such key, accepted during a change.",
        field="old_token_key",
        load=_token_key,
    ),
    Option(
        "jwt_public_keys", KEY_SOURCE, "Public keys of your own tokens and permits: a JWKS, or PEM."
    ),
    Option("dev", SWITCH, "Run without a key, on loopback: the token dev:NAME is any user."),
    Option("open", SWITCH, "A token without permissions opens its whole namespace."),
    Option("closed", SWITCH, "A token opens only what it names; the default.", shows_default=False),
    _provider("idp_jwks", "jwks", KEY_SOURCE, "The provider's keys, or its discovery document."),
    Option(
        "idp_key_file",
        FILE,
        "File with its secret, if it signs with HS256; mode 0600.",
        field="idp_key",
        load=_token_key,
        panel=_PROVIDER,
    ),
    _provider("idp_issuer", "issuer", TEXT, "The required claim iss."),
    _provider("idp_other_issuer", "other_issuers", TEXTS, "Another accepted iss; repeatable."),
    _provider("idp_audience", "audience", TEXT, "The required claim aud."),
    _provider("idp_other_audience", "other_audiences", TEXTS, "Another accepted aud; repeatable."),
    _provider(
        "idp_audience_claim", "audience_claim", TEXT, "A claim in place of aud, such as azp."
    ),
    _provider("idp_user_claim", "user_claim", TEXT, "The claim that names the user; default sub."),
    _provider(
        "idp_verified_email", "verified_email", SWITCH, "Require email_verified or xms_edov."
    ),
    _provider(
        "idp_allow_unverified",
        "allow_unverified",
        SWITCH,
        "Accept a user's email or phone_number that no claim calls verified.",
    ),
    _provider("idp_ns", "namespace", TEXT, "The namespace of its users."),
    _provider(
        "idp_open", "open", SWITCH, "Its tokens without permissions open the whole namespace."
    ),
    _provider("idp_scope", "scopes", SCOPES, "A scope that its tokens may carry; repeatable."),
    _provider("idp_scope_claim", "scope_claims", TEXTS, "A claim in place of scope; repeatable."),
    _provider(
        "idp_scope_prefix", "scope_prefix", TEXT, "Its scopes' prefix in place of `presence:`."
    ),
    Option(
        "origin",
        TEXTS,
        "A web origin that may connect, such as https://*.app.example; repeatable.",
        field="allowed_origins",
    ),
    Option(
        "public_url", TEXT, "Public URL of gateways behind proxies; {n} is the gateway's index."
    ),
    Option(
        "proxy",
        TEXTS,
        "Trust X-Forwarded-For from proxies in this network; repeatable.",
        field="config.proxies",
    ),
    Option("reads_need_scope", SWITCH, "Allow only app servers to read over HTTP."),
    Option("homes", SWITCH, "Send the clients of one home to one gateway."),
    Option("sockets", choice(SocketLibrary), "Library that serves WebSockets."),
    Option("webhook", TEXT, "URL to notify when a user's status changes, or a trigger fires."),
    Option(
        "webhook_key_file",
        FILE,
        "File with webhook signing keys, 24 bytes or more, mode 0600.",
        field="webhook_keys",
        load=_webhook_keys,
    ),
    Option("metrics_host", TEXT, "Host that gateways serve metrics on.", panel=_METRICS),
    Option(
        "metrics_port",
        PORT_OR_OFF,
        "First of the gateways' consecutive ports for metrics; 0 picks free ports.",
        panel=_METRICS,
    ),
    Option(
        "metrics_public",
        SWITCH,
        "Serve metrics beyond loopback without a token, also on Ray's own port.",
        panel=_METRICS,
    ),
    Option(
        "metrics_token_file",
        FILE,
        "File with the bearer token that a scrape must send, mode 0600.",
        field="metrics_token",
        load=_bearer_token,
        panel=_METRICS,
    ),
    Option(
        "logs",
        FOLDER,
        "Folder for the log, on each machine. Default: in the state folder.",
        panel=_LOGS,
    ),
    Option("log_format", choice(LogFormat), "Format of the log's lines.", panel=_LOGS),
    Option("log_level", choice(LogLevel), "Leave out events of lower levels.", panel=_LOGS),
    Option("log_megabytes", NUMBER, "Size of all log files of a machine together.", panel=_LOGS),
)

BY_NAME: Final = {option.name: option for option in OPTIONS}
