"""`presence backup | restore | remove-machine | open-shards`: recover from a lost disk or machine.

The last two give an operator's word on what a cluster cannot know.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, state_folder_of
from presence_actors.cli.output import AsJson, print_json, report_unreached, say, stages, warn
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.actors.backup import Service
    from presence_actors.core.stored import StoredShard


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(backup)
    app.command()(restore)
    app.command(name="remove-machine")(remove_machine)
    app.command(name="open-shards")(open_shards)


def backup(
    file: Annotated[Path, typer.Argument(help="The file to write. It replaces an older backup.")],
    *,
    zone: Zone = "a",
    address: Address = None,
    as_json: AsJson = False,
) -> None:
    """Write all records of a running service to a file: intents, last seen, blocks and more.

    Users who are online are saved as last seen at this moment. If a backup is killed, the next one
    into that folder removes what it has left.
    """
    from presence_actors.actors.backup import require_replaceable, write_backup
    from presence_actors.core.shared.rules import FORGOTTEN, TRIGGER
    from presence_actors.core.values import INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY

    file = file.expanduser()
    require_replaceable(file)
    cluster = _service(zone, address)
    with stages("Backing up"):
        kinds = write_backup(cluster, file)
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
    file: Annotated[Path, typer.Argument(help="A backup, or the file of a stopped worker.")],
    *,
    replace: Annotated[
        bool, typer.Option("--replace", help="Let the file win against newer records.")
    ] = False,
    data: Annotated[
        Path | None,
        typer.Option(
            help="The data folder of a stopped service. Its next start then merges the file "
            "before it shows any user."
        ),
    ] = None,
    share_data: Annotated[
        bool,
        typer.Option(
            "--share-data", help="With --data: even if only another zone has records there."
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
    from presence_actors.actors.backup import read_backup, restore
    from presence_actors.core.stored import Restored

    if data is not None:
        if replace or address:
            raise UsageError("--replace and --address need a running service, and exclude --data")
        config = ClusterConfig(zone=zone, share_data=share_data)
        _restore_at_start(file.expanduser(), data.expanduser(), config, as_json=as_json)
        return
    with stages("Restoring"):
        content = read_backup(file.expanduser())
        counts = restore(_service(zone, address), content, replace=replace)
    _warn_of_webhooks(content)
    by_outcome = {outcome.value: counts[outcome] for outcome in Restored}
    if as_json:
        print_json(by_outcome)
    else:
        listed = ", ".join(f"{count:,} {outcome}" for outcome, count in by_outcome.items())
        say(f"restored {file}: {listed}")


def _restore_at_start(file: Path, folder: Path, config: ClusterConfig, *, as_json: bool) -> None:
    from presence_actors.actors.backup import leave_in_folder, read_backup
    from presence_actors.actors.control.preconditions import require_own_records
    from presence_actors.actors.one_process import held_folder

    content = read_backup(file)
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


def _warn_of_webhooks(content: "list[StoredShard]") -> None:
    from presence_actors.actors.backup import count_webhooks

    users, triggers = count_webhooks(content)
    if users or triggers:
        warn(
            f"warning: the file has webhook records ({users:,}) or armed triggers ({triggers:,}). "
            "A service with a webhook will report these users anew, and post the triggers of those "
            "who are not connected to it. For a drill, use a service without a webhook"
        )


def _service(zone: str, address: str | None) -> "Service":
    from presence_actors.actors.server_control import ServerControl

    folder = state_folder_of(zone)
    state = folder.read() if address is None else None
    if state is None or state.server is None:
        return attach(zone, address)
    state.require_alive()
    return ServerControl(folder.path, state.config)


def remove_machine(
    machine: Annotated[str, typer.Argument(help="Its address, as `presence status` names it.")],
    *,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Declare a lost machine switched off for good, which ends the doubt about its users."""
    cluster = attach(zone, address)
    report_unreached(cluster.remove_machine(machine))
    grace_s = cluster.config.knobs.lost_grace_ms / 1_000
    say(f"machine {machine} is removed: its users leave unless they return within {grace_s:g} s")


def open_shards(*, zone: Zone = "a", address: Address = None) -> None:
    """Let the shards that lack their records serve. Their invisible users and blocks are lost."""
    opened = attach(zone, address).open_shards()
    if opened:
        say(f"opened without their records: shard {', '.join(map(str, opened))}")
    else:
        say(f"no shard of zone {zone} waits for its records")
