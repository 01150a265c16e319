"""`presence backup | restore | remove-machine | open-shards`: recover from a lost disk or machine.

The last two give an operator's word on what a cluster cannot know.
"""

from __future__ import annotations

from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, state_folder_of
from presence_actors.cli.output import AsJson, print_json, report_unreached, say, stages, warn
from presence_actors.config import ClusterConfig
from presence_actors.errors import Unavailable, UsageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from presence_actors.actors.backups.copying import Service
    from presence_actors.core.stored import StoredShard


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(backup)
    app.command()(restore)
    app.command(name="remove-machine")(remove_machine)
    app.command(name="open-shards")(open_shards)


def backup(
    file: Annotated[
        str,
        typer.Argument(
            description="A file or URL, whose older backup it replaces, or a folder for it."
        ),
    ] = "",
    *,
    zone: Zone = "a",
    address: Address = None,
    as_json: AsJson = False,
) -> None:
    """Write all records of a running service to a file: intents, last seen, blocks and more.

    Users who are online are saved as last seen at this moment. If a backup is killed, the next one
    into that folder removes what it has left. The default is the service's own --backups.
    """
    from presence_actors.actors.backups.copying import require_replaceable, write_backup
    from presence_actors.actors.release import IN_A_JOB, is_temporary
    from presence_actors.core.shared.rules import FORGOTTEN, TRIGGER
    from presence_actors.core.values import INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY
    from presence_actors.runtime.clock import SystemClock
    from presence_actors.storage.backup_home import BackupHome, fetched, kind_of, stored_at

    service = cache(partial(_service, zone, address))
    file, has_records = _place(file, service), False
    if is_temporary(file):
        raise UsageError(f"{file} is {IN_A_JOB}")
    if (kind := kind_of(file)) == "directory":
        file = BackupHome(file, zone).place_of(SystemClock().now().wall)
    elif kind is not None:
        with fetched(file) as path:
            has_records = require_replaceable(path, name=file)
    cluster = service()
    with stages("Backing up"), stored_at(file) as path:
        kinds = write_backup(cluster, path, unless_empty=has_records or kind == "directory")
    if not kinds and (has_records or kind == "directory"):
        raise UsageError(
            "the service has no records, so its backup would only hide a better one",
            remedy="check that it has the right --data, or give the name of a new file",
        )
    intents, last_seen, webhooks = (kinds[key] for key in (INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY))
    forgotten = sum(kind.startswith(FORGOTTEN) for kind in kinds.elements())
    rules = kinds.total() - intents - last_seen - webhooks - forgotten - kinds[TRIGGER]
    if as_json:
        print_json(
            {
                "intents": intents,
                "last_seen": last_seen,
                "webhook_records": webhooks,
                "triggers": kinds[TRIGGER],
                "rules": rules,
                "forgotten_users": forgotten,
            }
        )
    else:
        say(
            f"wrote {file} (intents: {intents:,}, last-seen times: {last_seen:,}, "
            f"webhook records: {webhooks:,}, armed triggers: {kinds[TRIGGER]:,}, "
            f"rules: {rules:,}, forgotten users: {forgotten:,})"
        )


def restore(
    file: Annotated[
        str,
        typer.Argument(
            description="The file or URL of a backup, the file of a stopped worker, or a folder of "
            "backups for its newest. Default: the service's own --backups."
        ),
    ] = "",
    *,
    replace: Annotated[
        bool, typer.Option("--replace", description="Let the file win against newer records.")
    ] = False,
    data: Annotated[
        Path | None,
        typer.Option(
            description="The data folder of a stopped service. Its next start then merges the file "
            "before it shows any user."
        ),
    ] = None,
    share_data: Annotated[
        bool,
        typer.Option(
            "--share-data", description="With --data: even if only another zone has records there."
        ),
    ] = False,
    zone: Zone = "a",
    address: Address = None,
    as_json: AsJson = False,
) -> None:
    """Add the records of a backup to the service. Newer records stay, and none is removed.

    The records spread to other zones. Those of forgotten users and expired ones count as void, and
    a user whom the file has as forgotten is erased. Only with --data does an expired webhook record
    return. --replace applies to intents and last-seen times, and not to rules or webhook records.
    """
    from presence_actors.actors.backups.copying import restore
    from presence_actors.core.stored import Restored

    service = cache(partial(_service, zone, address))
    if data is not None:
        if replace or address:
            raise UsageError("--replace and --address need a running service, and exclude --data")
        if not file:
            raise UsageError("--data needs a backup", remedy="give its file, folder or URL")
        config = ClusterConfig(zone=zone, share_data=share_data)
        _restore_at_start(_place(file, service), data.expanduser(), config, as_json=as_json)
        return
    with stages("Restoring"):
        file, content = _read(_place(file, service), zone)
        counts = restore(service(), content, replace=replace)
    _warn_of_webhooks(content)
    by_outcome = {outcome.value: counts[outcome] for outcome in Restored}
    if as_json:
        print_json(by_outcome)
    else:
        listed = ", ".join(f"{count:,} {outcome}" for outcome, count in by_outcome.items())
        say(f"restored {file}: {listed}")


def _place(given: str, service: Callable[[], Service]) -> str:
    """Return a URL or an absolute path; by default the home of a running service's backups."""
    if not (given or service().config.backups):
        raise UsageError("the service has no --backups", remedy="give a file, a folder or a URL")
    given = given or f"{service().config.backups.rstrip('/')}/"
    return given if "://" in given else str(Path(given).expanduser().absolute())


def _read(place: str, zone: str) -> tuple[str, list[StoredShard]]:
    """Return the place and the content of a backup, or of a zone's newest in a folder."""
    from presence_actors.actors.backups.copying import read_backup
    from presence_actors.storage.backup_home import BackupHome, fetched, kind_of

    if kind_of(place) == "directory":
        home = BackupHome(place, zone)
        if (newest := home.look().newest) is None:
            raise UsageError(f"{place} has no backup of zone {zone}", remedy="give its file")
        place = home.place_of(newest)
    with fetched(place) as path:
        return place, read_backup(path, name=place)


def _restore_at_start(file: str, folder: Path, config: ClusterConfig, *, as_json: bool) -> None:
    from presence_actors.actors.backups.copying import leave_in_folder
    from presence_actors.actors.control.preconditions import require_own_records
    from presence_actors.actors.one_process import held_folder
    from presence_actors.actors.release import IN_A_JOB, is_temporary

    if is_temporary(str(folder.absolute())):
        raise UsageError(f"--data {folder} is {IN_A_JOB.removesuffix(', or a URL')}")
    file, content = _read(file, config.zone)
    advice = "leave out --data to restore into the running service, or stop that first"
    with held_folder(folder, config.zone, if_in_use=advice):
        require_own_records(config, folder)
        leave_in_folder(content, folder, config.zone)
    _warn_of_webhooks(content)
    count = sum(len(shard.records) for shard in content)
    if as_json:
        print_json({"pending": count})
    else:
        say(f"the next start with {folder} merges the {count:,} records of {file}")


def _warn_of_webhooks(content: list[StoredShard]) -> None:
    from presence_actors.actors.backups.copying import count_webhooks

    users, triggers = count_webhooks(content)
    if users or triggers:
        warn(
            f"warning: the file has webhook records ({users:,}) or armed triggers ({triggers:,}). "
            "A service with a webhook will report these users anew, and post the triggers of those "
            "who are not connected to it. For a drill, use a service without a webhook"
        )


def _service(zone: str, address: str | None) -> Service:
    from presence_actors.actors.server_control import ServerControl

    folder = state_folder_of(zone)
    state = folder.read() if address is None else None
    if state is None or state.server is None:
        return attach(zone, address)
    state.require_alive()
    return ServerControl(folder.path, state.config)


def remove_machine(
    machine: Annotated[
        str, typer.Argument(description="Its address, as `presence status` names it.")
    ],
    *,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Declare a lost machine switched off for good, which ends the doubt about its users."""
    try:
        cluster = attach(zone, address)
        report_unreached(cluster.remove_machine(machine))
    except Unavailable as error:
        if "supervisor" not in error.where:
            raise  # Ray itself does not answer.
        advice = "it may have run on a lost machine, so repeat this once Ray has restarted it"
        raise Unavailable(what=f"{error}; {advice}", where="") from error
    grace_s = cluster.config.knobs.lost_grace_ms / 1_000
    say(f"machine {machine} is removed: its users leave unless they return within {grace_s:g} s")


def open_shards(*, zone: Zone = "a", address: Address = None) -> None:
    """Let the shards that lack their records serve. Their invisible users and blocks are lost."""
    opened = attach(zone, address).open_shards()
    if opened:
        say(f"opened without their records: shard {', '.join(map(str, opened))}")
    else:
        say(f"no shard of zone {zone} waits for its records")
