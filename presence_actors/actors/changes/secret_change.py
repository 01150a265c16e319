"""Refuses a change of the cluster secret after which two running processes could not link."""

from collections.abc import Iterable

from presence_actors.actors.directory import Directory, Inspection
from presence_actors.actors.settings import Settings
from presence_actors.actors.state_folder import LINK_SECRET_FILE, command_for
from presence_actors.core.ids import zone_of
from presence_actors.errors import UsageError
from presence_actors.links.cluster_secret import ClusterSecret, fingerprint_of

__all__ = ["require_no_split"]


def require_no_split(
    running: Settings,
    requested: Settings,
    inspections: Iterable[Inspection | None],
    directory: Directory,
) -> None:
    """Check that a process with the requested secret can link with every process that runs.

    Args:
        running: The settings of the running zone.
        requested: The settings for a rolling restart. An empty secret keeps the running one.
        inspections: The zone's seats. Their links tell which keys each peer has.
        directory: The zone's directory, for the other zones.

    Raises:
        UsageError: A peer has none of the requested keys, or a key is dropped while another zone is
            out of contact.
    """
    if requested.link_secret.value in (b"", running.link_secret.value):
        return
    zone = running.config.zone
    before, after = (_fingerprints(settings) for settings in (running, requested))
    if not before & after:
        raise UsageError(
            f"--secret-file shares no link secret with the running zone {zone}",
            remedy=f"copy {LINK_SECRET_FILE} from its state folder to FILE, and change that with: "
            "presence secret add FILE",
        )
    links = [link for one in inspections if one is not None for link in one.links if link.open]
    for link in links:
        if link.keys and after.isdisjoint(link.keys):
            raise UsageError(
                f"--secret-file drops the only link secret that {link.name} shares with its peers",
                remedy=f"first restart zone {zone_of(link.name)} with the file that has both, "
                f"which is {LINK_SECRET_FILE} in the state folder of zone {zone}",
            )
    silent = {report.zone for report in directory.zones}
    silent -= {*directory.retired, *(zone_of(link.name) for link in links)}
    if silent and before - after:
        other = min(silent)
        raise UsageError(
            f"--secret-file drops a link secret, and zone {other} is out of contact",
            remedy=f"wait for that zone, or run: {command_for(zone, f'retire-zone {other}')}",
        )


def _fingerprints(settings: Settings) -> set[str]:
    return set(map(fingerprint_of, ClusterSecret.decode(settings.link_secret.value).keys))
