"""`presence backup | restore | remove-machine | open-shards`: recover from a lost disk or machine.

The last two give an operator's word on what a cluster cannot know.
"""

from pathlib import Path
from typing import Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach
from presence_actors.cli.output import AsJson, print_json, report_unreached, say, stages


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
    """Write all records of a running cluster to a file: intents, last seen, blocks and more."""
    from presence_actors.actors.backup import require_replaceable, write_backup
    from presence_actors.core.shared.rules import FORGOTTEN
    from presence_actors.core.values import INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY

    file = file.expanduser()
    require_replaceable(file)
    cluster = attach(zone, address)
    with stages("Backing up"):
        kinds = write_backup(cluster, file)
    intents, last_seen, webhooks = (kinds[key] for key in (INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY))
    forgotten = sum(kind.startswith(FORGOTTEN) for kind in kinds.elements())
    rules = kinds.total() - intents - last_seen - webhooks - forgotten
    if as_json:
        print_json(
            {
                "intents": intents,
                "last_seen": last_seen,
                "webhook_records": webhooks,
                "rules": rules,
                "forgotten_users": forgotten,
            }
        )
    else:
        say(
            f"wrote {file} (intents: {intents:,}, last-seen times: {last_seen:,}, "
            f"webhook records: {webhooks:,}, rules: {rules:,}, forgotten users: {forgotten:,})"
        )


def restore(
    file: Annotated[Path, typer.Argument(help="A backup, or the file of a stopped worker.")],
    *,
    replace: Annotated[
        bool, typer.Option("--replace", help="Let the file win against newer records.")
    ] = False,
    zone: Zone = "a",
    address: Address = None,
    as_json: AsJson = False,
) -> None:
    """Add the records of a backup to a running cluster. Newer records stay, and none is removed."""
    from presence_actors.actors.backup import read_backup, restore
    from presence_actors.core.stored import Restored

    with stages("Restoring"):
        content = read_backup(file.expanduser())
        counts = restore(attach(zone, address), content, replace=replace)
    by_outcome = {outcome.value: counts[outcome] for outcome in Restored}
    if as_json:
        print_json(by_outcome)
    else:
        listed = ", ".join(f"{count:,} {outcome}" for outcome, count in by_outcome.items())
        say(f"restored {file}: {listed}")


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
