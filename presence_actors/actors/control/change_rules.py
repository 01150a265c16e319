"""Refuses the changes of a running cluster that users would notice, or that could not work.

This module does no I/O. Each error names the cause and the remedy.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import permutations
from typing import Final

from presence_actors.actors.directory import Description, Directory, Inspection, actor_of, seat_of
from presence_actors.actors.local.state_folder import LINK_SECRET_FILE, command_for
from presence_actors.actors.settings import Settings
from presence_actors.config import ONE_FORM_STEP, ClusterConfig, parse_address
from presence_actors.core.ids import zone_of
from presence_actors.errors import UsageError
from presence_actors.links.cluster_secret import ClusterSecret, fingerprint_of
from presence_actors.runtime.tcp import is_loopback

EXPOSED_RAY: Final = (
    "Ray has no token, so whoever reaches it can run code and read the keys: start it with "
    "RAY_AUTH_MODE=token, or pass --trusted-network (see CHANGELOG.md#protect-ray-and-the-links)"
)
#: The versions before 0.5.0. Links cannot tell 0.4.0 from it, since both have one peer protocol.
_TOO_OLD: Final = re.compile(r"0\.([0-4]\.|5\.0\.dev)")
#: Constraints between a timeout of one process and an interval of another:
#: (the longer setting, the least factor, the shorter setting).
_ACROSS_PROCESSES: Final = (
    ("gateway_lease_ms", 4, "gateway_beat_ms"),
    ("unreachable_after_ms", 4, "gossip_idle_ms"),
    ("unreachable_after_ms", 1, "peer_silence_ms"),
    ("unreachable_ms_max", 1, "grace_gateway_ms"),
)


def fixed_difference(running: ClusterConfig, wanted: ClusterConfig) -> str | None:
    """Return why a difference needs a new cluster, or None if there is no such difference."""
    fixed = (
        ("--zone", "it is part of every name", running.zone != wanted.zone),
        ("--shards", "every topic would change its shard", running.shards != wanted.shards),
        ("--port", "clients and proxies know the ports", running.port != wanted.port),
        ("--data", "the workers' files would stay behind", running.data != wanted.data),
        (
            "--link-tls",
            "processes with and without it cannot link",
            bool(running.link_tls) != bool(wanted.link_tls),
        ),
        (
            "--link-tls-inside",
            "processes with and without it cannot link",
            running.link_tls_inside != wanted.link_tls_inside,
        ),
        (
            "horizon_ms",
            "all replicas need the same",
            running.knobs.horizon_ms != wanted.knobs.horizon_ms,
        ),
    )
    for option, why, differs in fixed:
        if differs:
            return f"{option} cannot change while the cluster runs, since {why}"
    return None


def require_upgradable(in_use: Iterable[Settings]) -> None:
    """Check that this release can run beside the processes that have these settings.

    Raises:
        UsageError: One of them runs a release before 0.5.0.
    """
    for settings in in_use:
        if _TOO_OLD.match(version := settings.release.version):
            zone = settings.config.zone
            raise UsageError(
                f"cluster {zone} runs release {version}, and a rolling restart needs 0.5.0",
                remedy=f"upgrade it to 0.5.0 first, or stop it with: {command_for(zone, 'down')}, "
                "and start this release on the same data; see CHANGELOG.md#come-from-050",
            )


def require_nodes(running: ClusterConfig, described: Iterable[Description]) -> None:
    """Check that a cluster of 0.5.0 has no separate workers and gateways, and is to get none.

    Raises:
        UsageError: It has, perhaps because its change to nodes is not complete.
    """
    if not running.nodes or any(one.actor != actor_of(seat_of(one.name)) for one in described):
        zone = running.zone
        raise UsageError(
            f"cluster {zone} has separate workers and gateways, and this release runs only nodes",
            remedy=f"first run with 0.5.0: {command_for(zone, 'scale --nodes N')}, or stop it "
            f"with: {command_for(zone, 'down')}, and start this release on the same data; "
            f"{ONE_FORM_STEP}",
        )


def require_choices(
    running: Settings,
    wanted: Settings,
    inspections: Iterable[Inspection | None],
    *,
    is_ray_exposed: bool,
) -> None:
    """Check that nothing stays unprotected, or is taken from clients, without the operator's word.

    Raises:
        UsageError: Names every choice that is missing, so that one more command will do.
    """
    missing = [*_choices_about_tokens(running, wanted), *[EXPOSED_RAY] * is_ray_exposed]
    if not wanted.config.trusted_network and (zones := _plain_zones(running, wanted, inspections)):
        missing.append(
            f"processes of zone {', '.join(zones)} run 0.5.0, which links without TLS: pass "
            "--trusted-network, and once all zones are upgraded, restart with --unset "
            "trusted-network (see CHANGELOG.md#protect-ray-and-the-links)"
        )
    if missing:
        raise UsageError(
            f"cluster {wanted.config.zone} is unchanged, since {'; and '.join(missing)}"
        )


def require_meant_to_close(running: Settings, given: ClusterConfig) -> None:
    """Refuse a whole new configuration that closes an open cluster of 0.5.0, maybe by default."""
    if running.has_own_key and running.config.is_undecided and given.closed:
        raise UsageError(
            f"tokens without permissions open everything in cluster {given.zone}",
            remedy="give open=True to keep that, or refuse_old_tokens=True to end it; "
            "see CHANGELOG.md#name-what-a-token-opens",
        )


def _choices_about_tokens(running: Settings, wanted: Settings) -> Iterator[str]:
    config, idp = wanted.config, wanted.config.idp
    if not (wanted.has_key or config.dev):
        yield (
            "it has no key for tokens: pass --jwt-key-file, or --dev "
            "(see CHANGELOG.md#choose-a-key-or-development-mode)"
        )
    if wanted.has_own_key and config.is_undecided:
        yield (
            "tokens without permissions open everything in it: pass --open to keep that, or "
            "--closed to end it (see CHANGELOG.md#name-what-a-token-opens)"
        )
    is_upgrade = running.release.version == "0.5.0"
    if is_upgrade and idp and idp.needs_proof and not idp.verified_email:
        yield (
            f"it takes an unverified {idp.user_claim} for a user: pass --idp-allow-unverified to "
            "keep that, or --idp-verified-email to end it (see CHANGELOG.md#verify-addresses)"
        )


def _plain_zones(
    running: Settings, wanted: Settings, inspections: Iterable[Inspection | None]
) -> list[str]:
    """Return the zones with a link beyond loopback that a process which requires TLS would lose."""
    config, seats = wanted.config, [one for one in inspections if one is not None]
    hosts = [one.description.link_address[0] for one in seats if one.description.link_address]
    hosts += [config.link_host] * (config.link_host != running.config.link_host)
    joined = [parse_address("join", text)[0] for text in config.join]
    plain = {
        zone_of(link.name)
        for one in seats
        for link in one.links
        if link.open and not (link.encrypted or link.can_encrypt)
    }
    return sorted(
        zone
        for zone in plain
        if not all(map(is_loopback, hosts if zone == config.zone else hosts + joined))
    )


def require_coexistence(running: Sequence[Settings], wanted: Settings) -> None:
    """Check that processes with the wanted settings can work beside all that run.

    Raises:
        UsageError: They cannot.
    """
    zone = wanted.config.zone
    for settings in running:
        if reason := fixed_difference(settings.config, wanted.config):
            raise UsageError(
                reason, remedy=f"run {command_for(zone, 'down')}, then {command_for(zone, 'up')}"
            )
        for one, other in permutations((settings.config.knobs, wanted.config.knobs)):
            for longer, factor, shorter in _ACROSS_PROCESSES:
                timeout_ms, interval_ms = getattr(one, longer), getattr(other, shorter)
                if timeout_ms < factor * interval_ms:
                    first = shorter if one is wanted.config.knobs else longer
                    raise UsageError(
                        f"a process with {longer} = {timeout_ms} would run beside one with "
                        f"{shorter} = {interval_ms}, which needs {factor * interval_ms}",
                        remedy=f"change {first} first, and the other in a second restart",
                    )


def require_same_tokens(running: Sequence[Settings], wanted: Settings) -> None:
    """Check that the tokens of connected clients stay valid, since they reconnect with them.

    A key that only some gateways accept is not in use yet, so a halted change can be taken back.

    Raises:
        UsageError: The key in use would be refused, or tokens would become necessary.
    """
    if wanted.has_key and not any(settings.has_key for settings in running):
        raise UsageError(
            "the gateways have no key, and their clients have no tokens to reconnect with",
            remedy="to disconnect them, add --refuse-old-tokens",
        )
    for key in (settings.token_key for settings in running):
        is_in_use = key and all(key in (one.token_key, one.old_token_key) for one in running)
        if is_in_use and key not in (wanted.token_key, wanted.old_token_key):
            raise UsageError(
                "clients could not reconnect with tokens of the current --jwt-key-file",
                remedy="also give that file as --jwt-old-key-file, or add --refuse-old-tokens",
            )


def require_stand_ins(directory: Directory, wanted: ClusterConfig) -> None:
    """Check that a second node can serve while one restarts.

    Raises:
        UsageError: The cluster has only one, and is not to get a second.
    """
    if max(len(directory.gateways), wanted.nodes) == 1:
        raise UsageError(
            f"cluster {wanted.zone} has one node, so users would notice its restart",
            remedy=f"add a second with: {command_for(wanted.zone, 'scale --nodes 2')}",
        )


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
