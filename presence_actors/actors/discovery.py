"""Asks a zone's supervisor for its gateways and keys, on behalf of an app server.

Ray ends a connected process when its cluster goes away. So the app's process is never connected
here: unless it is on the zone's Ray already, a child process runs this module and asks for it.
"""

import os
import subprocess
import sys
import threading
from concurrent.futures import Future, wait
from typing import Any, Final

import msgspec
import ray

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import SUPERVISOR
from presence_actors.actors.local.state_folder import StateFolder, states_folder
from presence_actors.actors.portable import Portable
from presence_actors.actors.ray import actor_factory, connection
from presence_actors.actors.settings import Settings
from presence_actors.config import check_zone
from presence_actors.errors import PresenceError, Unavailable, UsageError

#: The URLs at which a zone's gateways listen, and its settings.
_Found = tuple[list[str], Settings]

#: The time in which a child process must have loaded Ray and connected to it.
_CONNECT_S: Final = 30.0
_ANSWER_S: Final = 10.0
#: By process id and zone, the search whose result no caller has taken yet.
_searches: Final[dict[tuple[int, str], Future[_Found]]] = {}


class _Answer(Portable, frozen=True):
    """What the child has found, or the reason and remedy of a `UsageError`, or another error."""

    found: _Found | None = None
    misuse: tuple[str, str] | None = None
    failure: str = ""


def discover(zone: str, timeout_s: float) -> _Found:
    """Look on this process's Ray, on that of the zone's state folder, or at `RAY_ADDRESS`.

    Raises:
        UsageError: The zone does not run there.
        Unavailable: Ray or the supervisor does not answer, or no gateway has started.
    """
    folder = StateFolder(states_folder() / check_zone(zone))
    if ray.is_initialized():
        try:
            return _ask(zone, timeout_s)
        except UsageError:
            if folder.read() is None:
                raise
    state, address = folder.read(), os.environ.get("RAY_ADDRESS", "")
    if state is not None and state.is_alive():
        address = ""
    elif state is not None and not address:
        state.require_alive()
    Cluster.find(zone, state_dir=folder.path, address=address or None)  # Fails without a child.
    return _ask_in_child(zone, address, timeout_s)


def discover_again(zone: str, within_s: float) -> _Found:
    """Like `discover`, but wait only this long. The search goes on, and a later call takes it up.

    Otherwise calls with a short timeout would never find a cluster that has moved.
    """
    key, new = (os.getpid(), zone), Future[_Found]()
    search = _searches.setdefault(key, new)
    if search is new:
        threading.Thread(target=_search, args=(zone, search), daemon=True).start()
    if not wait([search], within_s).done:
        raise Unavailable(what="no answer in time", where=f"the Ray of cluster {zone}")
    _searches.pop(key, None)
    return search.result()


def _search(zone: str, search: Future[_Found]) -> None:
    try:
        search.set_result(discover(zone, _ANSWER_S))
    except Exception as error:  # noqa: BLE001  # raised in the caller
        search.set_exception(error)


def _ask(zone: str, timeout_s: float) -> _Found:
    with connection.translated(f"{SUPERVISOR} of cluster {zone}"):
        try:
            supervisor: Any = actor_factory.find_actor(SUPERVISOR, zone)
        except ValueError as error:
            address = ray.get_runtime_context().gcs_address
            raise UsageError(
                f"cluster {zone} does not run on the Ray at {address}",
                remedy="check the zone, or start it there with: presence up --address ADDRESS",
            ) from error
        calls = [supervisor.describe.remote(), supervisor.settings.remote()]
        descriptions, settings = ray.get(calls, timeout=timeout_s)
    urls = [one.url for one in descriptions if one.url is not None]
    if not urls:
        raise Unavailable(what="no gateway has started", where=f"cluster {zone}")
    return urls, settings


def _ask_in_child(zone: str, address: str, timeout_s: float) -> _Found:
    where = f"the Ray of cluster {zone}"
    try:
        child = subprocess.run(  # noqa: S603  # this module
            [sys.executable, "-P", "-m", __name__, zone, address, str(timeout_s)],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sys.path))},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_CONNECT_S + timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        # That error has the child's output, and so perhaps the keys.
        raise Unavailable(what="no answer in time", where=where) from None
    if not child.stdout:
        last_line = child.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise Unavailable(what=f"no answer ({last_line})", where=where)
    answer = _Answer.from_bytes(child.stdout)
    if answer.found is not None:
        return answer.found
    if answer.misuse is not None:
        raise UsageError(*answer.misuse)
    raise Unavailable(what=answer.failure, where="")


def _answer_parent(zone: str, address: str, timeout_s: str) -> None:
    with os.fdopen(os.dup(sys.stdout.fileno()), "wb") as parent:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # Ray may print.
        # With `auto`, Ray reads the variable itself, and so accepts all its forms.
        address = "auto" if "://" in address else address
        try:
            Cluster.attach(zone, state_dir=states_folder() / zone, address=address or None)
            answer = _Answer(found=_ask(zone, float(timeout_s)))
        except UsageError as error:
            answer = _Answer(misuse=(error.reason, error.remedy))
        except PresenceError as error:
            answer = _Answer(failure=str(error))
        parent.write(msgspec.msgpack.encode(answer))


if __name__ == "__main__":
    _answer_parent(*sys.argv[1:])
