"""Starts the supervisor again once Ray has given it up, for a release that a job has brought.

Ray ends an actor for good if its environment fails to install, as while pip's index is away. So the
guardian has no environment. It runs on the head with Ray's own Python, and imports nothing of ours.
An actor inherits the environment of its creator, so `actor_factory.ensure_guardian` runs this file
as a program of its own, with the address of Ray and the zone's namespace as arguments.

It also keeps what a new machine needs:

* A head that restarts forgets who uses the uploaded folder, and would delete it.
* The system's cleaner of temporary files spares a folder that is locked.
"""

import base64
import contextlib
import fcntl
import json
import os
import sys
import threading
import time
from typing import Any, Final

import ray
from ray.experimental import internal_kv
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

NAME: Final = "guardian"
_ROUND_SECONDS: Final = 5.0
#: Longer than a head takes to restart.
_PIN_SECONDS: Final = 1_800
_INSTALL_SECONDS: Final = 600.0


def start_supervisor(encoded: bytes) -> None:
    """Create a supervisor. This is a task in the environment of the settings' own release."""
    from importlib import import_module  # noqa: PLC0415

    # By name, since Ray sends this function to processes of other releases, and to the guardian.
    settings, factory, supervisor = (
        import_module(f"presence_actors.actors.{name}")
        for name in ("settings", "ray.actor_factory", "supervisor")
    )
    factory.create_supervisor(supervisor.SupervisorActor, settings.Settings.from_bytes(encoded))


class Guardian:
    """Watches from its constructor, which Ray also runs after a restart."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        private: Any = ray._private  # noqa: SLF001
        with contextlib.suppress(AttributeError, OSError):
            folder = private.worker.global_worker.node.get_session_dir_path()
            fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
        threading.Thread(target=self._watch, daemon=True).start()

    def __repr__(self) -> str:
        return "presence: guardian of the supervisor"

    def _watch(self) -> None:
        was_missing = False
        while True:
            # Whatever fails is tried again, since nothing else would.
            with contextlib.suppress(Exception):
                was_missing = self._look(may_start=was_missing)
            time.sleep(_ROUND_SECONDS)

    def _look(self, *, may_start: bool) -> bool:
        """Return whether the supervisor is missing. That must last, since `down` ends it first."""
        if not (found := internal_kv._internal_kv_get("wanted", namespace=self._namespace)):  # noqa: SLF001
            return False
        wanted = json.loads(found)
        for uri in wanted["uploads"]:
            if uri.startswith("gcs://"):
                internal_kv._pin_runtime_env_uri(uri, expiration_s=_PIN_SECONDS)  # noqa: SLF001
        names = [one for one in ray.util.list_named_actors() if one.startswith("supervisor")]
        if not names and may_start:
            environment = wanted["environment"]
            environment["env_vars"]["PRESENCE_ATTEMPT"] = str(time.time())
            here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), False)  # noqa: FBT003
            task: Any = ray.remote(start_supervisor)
            task = task.options(num_cpus=0, runtime_env=environment, scheduling_strategy=here)
            ray.get(task.remote(base64.b64decode(wanted["settings"])), timeout=_INSTALL_SECONDS)
        return not names


def _main(address: str, namespace: str) -> None:
    ray.init(address, namespace=namespace, log_to_driver=False)
    guardian: Any = ray.remote(Guardian)
    guardian.options(
        name=NAME,
        get_if_exists=True,
        lifetime="detached",
        max_restarts=-1,
        num_cpus=0,
        resources={"node:__internal_head__": 0.001},
    ).remote(namespace)


if __name__ == "__main__":
    _main(*sys.argv[1:])
