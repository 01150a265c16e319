"""Gets the survey of a zone for `presence status` and `presence doctor`.

Gateways are asked first, all at once. Ray is used only if none answers, because importing it and
connecting to it takes seconds.
"""

import asyncio
import http.client
import queue
import threading
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from presence_actors.actors.directory import seats_of
from presence_actors.actors.health.monitor import ray_answers
from presence_actors.actors.health.survey import (
    Survey,
    decode_survey,
    in_order,
    least_offset_ms,
    survey_of,
)
from presence_actors.actors.local.state_folder import (
    LINK_SECRET_FILE,
    ClusterState,
    StateFolder,
    command_for,
    not_running,
)
from presence_actors.cli.cluster_access import attach, cluster_secret_keys, state_folder_of
from presence_actors.cli.output import clean, warn
from presence_actors.edge.auth.headers import operator_token
from presence_actors.errors import Unavailable, UsageError
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.gateway_urls import base_url, get
from presence_actors.runtime.http_proxy import bypass_proxy

#: The time for a gateway's own work and the network, on top of its wait for the other seats.
_MARGIN_SECONDS: Final = 0.1
#: The same with `--url`, where the way may be long and no Ray can answer instead.
_REMOTE_MARGIN_SECONDS: Final = 3.0
_RAY_PROBE_SECONDS: Final = 1.0
#: Also the text of a socket's own timeout.
_TIMED_OUT: Final = "timed out"
_REASONS: Final = {
    401: "it has another cluster secret",
    404: "it is no gateway",
}


class _Answer(NamedTuple):
    """A response's body, with the times of the request and of the response."""

    before: int
    after: int
    body: bytes


def find_survey(
    zone: str,
    *,
    address: str | None = None,
    urls: Sequence[str] = (),
    secret_file: Path | None = None,
    digests: bool = False,
    timeout_s: float,
) -> Survey:
    """Return the survey from the gateways at `urls`, or else from the zone's gateways or its Ray.

    Raises:
        UsageError: No such cluster runs, or the cluster secret is missing.
        Unavailable: Neither a gateway nor Ray answers.
    """
    folder = state_folder_of(zone)
    query = f"timeout_ms={round(timeout_s * 1_000)}&digests={digests:d}"
    if urls:
        if address is not None:
            raise UsageError("--url and --address exclude each other", remedy="give one of them")
        token, wait_s = _token(folder, secret_file), timeout_s + _REMOTE_MARGIN_SECONDS
        surveys, reasons = _ask_gateways(urls, token, query, wait_s=wait_s, zone=None)
        if not surveys:
            raise Unavailable(what=f"no gateway answers ({reasons})", where="")
        return merge(surveys)
    state = folder.read()
    if state is None and address is None:
        raise not_running(zone)
    if state is None or address not in (None, state.address):
        return _ask_ray(zone, address)
    # Gateways outlive the head of a local Ray, but only by seconds.
    state.require_alive()
    known = folder.gateway_urls(state)
    bypass_proxy(known)
    if state.server is not None:  # No Ray could answer instead.
        return find_survey(
            zone, urls=known, secret_file=secret_file, digests=digests, timeout_s=timeout_s
        )
    surveys, reasons = [], "none is known"
    if known and (secret_file or (folder.path / LINK_SECRET_FILE).exists()):
        token, wait_s = _token(folder, secret_file), timeout_s + _MARGIN_SECONDS
        surveys, reasons = _ask_gateways(known, token, query, wait_s=wait_s, zone=zone)
    if not surveys:
        if _TIMED_OUT in reasons:
            warn(f"waiting for Ray, because no gateway answers ({reasons})")
        _require_ray(state, reasons)
    survey = merge(surveys) if surveys else _ask_ray(zone, address)
    if state.is_external:
        urls = [url for one in survey.answers().values() if (url := one.description.url)]
        folder.note_gateways(urls if all(survey.seats.values()) else [*urls, *known])
    return survey


def merge(surveys: Sequence[Survey]) -> Survey:
    """Combine the surveys of gateways that reach different seats, as during a partition."""
    best = max(surveys, key=lambda one: (one.directory.version, len(one.answers())))
    seats = dict(best.seats)
    for survey in surveys:
        seats.update({name: one for name, one in survey.answers().items() if not seats.get(name)})
    return msgspec.structs.replace(best, seats={name: seats[name] for name in in_order(seats)})


def _token(folder: StateFolder, secret_file: Path | None) -> str:
    if not (keys := cluster_secret_keys(folder, secret_file)):
        raise UsageError(
            "gateways give their status only to holders of the cluster secret",
            remedy=f"copy {LINK_SECRET_FILE} from the cluster's state folder, and pass it with "
            "--secret-file",
        )
    return operator_token(keys)


def _ask_gateways(
    urls: Iterable[str], token: str, query: str, *, wait_s: float, zone: str | None
) -> tuple[list[Survey], str]:
    """Return the surveys that arrive until one is complete, and why the other gateways failed."""
    results: queue.SimpleQueue[tuple[str, _Answer | str]] = queue.SimpleQueue()
    bases = {url: base_url(url) for url in urls}

    def ask(url: str) -> None:
        results.put((url, _request(bases[url], f"/v1/status?{query}", token, wait_s)))

    for url in bases:
        # A daemon, so that a gateway or a name server that hangs cannot delay the exit.
        threading.Thread(target=ask, args=(url,), daemon=True).start()
    deadline = time.monotonic() + wait_s
    surveys: list[Survey] = []
    reasons = dict.fromkeys(bases, _TIMED_OUT)
    for _ in bases:
        try:
            url, answer = results.get(timeout=max(0, deadline - time.monotonic()))
        except queue.Empty:
            break
        # Decode in this thread only: msgspec crashes if two threads first use a type at once.
        result = answer if isinstance(answer, str) else _decode(answer)
        if isinstance(result, str):
            reasons[url] = result
        elif result.zone != (zone := zone or result.zone):
            reasons[url] = f"it belongs to zone {result.zone}"
        else:
            surveys.append(result)
            if result.directory.version and all(result.seats.values()):
                break
            if result.directory.version:
                # A gateway beyond a partition answers about as soon; one that hangs never does.
                deadline = min(deadline, time.monotonic() + _MARGIN_SECONDS)
    return surveys, "; ".join(f"{url}: {reason}" for url, reason in reasons.items())


def _request(url: str, path: str, token: str, wait_s: float) -> _Answer | str:
    """Return a gateway's answer, or why there is none."""
    clock = SystemClock()
    before = clock.now().wall
    try:
        status, body = get(url, path, token, silence_s=wait_s)
    except (OSError, ValueError) as error:
        return clean(getattr(error, "strerror", None) or str(error))
    if status != http.client.OK:
        return _REASONS.get(status, f"it answers with status {status}")
    return _Answer(before, clock.now().wall, body)


def _decode(answer: _Answer) -> Survey | str:
    try:
        survey = decode_survey(answer.body)
    except ValueError:
        return "this release cannot read its answer"
    offset_ms = -least_offset_ms(survey.wall, before=answer.before, after=answer.after)
    return msgspec.structs.replace(survey, command_offset_ms=offset_ms)


def _require_ray(state: ClusterState, reasons: str) -> None:
    """Fail at once if Ray cannot answer. Its own library would try for a long time."""
    zone = state.config.zone
    if state.address == "auto":
        return
    if not asyncio.run(ray_answers(state.address, timeout_s=_RAY_PROBE_SECONDS)):
        raise Unavailable(
            what=f"Ray cannot be reached, and no gateway answers ({reasons}); check that the "
            f"machines and their Ray run, and then start again with: {command_for(zone, 'up')}",
            where=state.address,
        )


def _ask_ray(zone: str, address: str | None) -> Survey:
    cluster = attach(zone, address)
    directory, inspections = cluster.directory(), cluster.inspect()
    seats = {seat.node_name: inspections[seat.actor_name] for seat in seats_of(cluster.config)}
    return survey_of(
        seats,
        source=max(seats, key=lambda name: seats[name] is not None),
        wall=SystemClock().now().wall,
        directory=directory,
        config=cluster.config,
    )
