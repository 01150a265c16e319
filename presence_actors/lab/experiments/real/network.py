"""Makes machines of Linux namespaces, for experiments and tests.

It needs root, if only that of a user namespace; see `become_root`.

A machine has its own processes, network, `/tmp` and home folder, and shares the other files with
this host. The machines hang on one bridge, which has a namespace of its own and no route out.

A cut addresses one machine's packets for another to the bridge itself. The bridge has no IP address
and no route, so the kernel drops them, and the sender gets no error.

No namespace has a name. Each belongs to a process that reads a pipe from this one, so all of them
vanish when this process ends, even by SIGKILL.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple, Self

import psutil

#: The name of the bridge's interface.
BRIDGE: Final = "switch"
#: The home folder inside every machine. Its content outlives a loss of power.
HOME: Final = Path("/tmp/machine")  # noqa: S108  # private to the machine

#: The folder from which this package is imported: a checkout, or `site-packages`.
_PROJECT: Final = Path(__file__).parents[4]
_TMP: Final = HOME.parent
_NAMESPACES: Final = ("--net", "--pid", "--mount", "--uts", "--ipc")
#: With a network of its own, since a thread could not return to that of the host.
_AS_ROOT: Final = ("unshare", "--user", "--map-root-user", "--net")
_PROXIES: Final = ("http_proxy", "https_proxy", "all_proxy")
_CLONE_NEWNET: Final = 0x40000000
_SIOCDARP, _SIOCSARP, _ARPHRD_ETHER, _ATF_COM_PERM = 0x8953, 0x8955, 1, 0x6
_BRIDGE_MAC: Final = "02:00:00:00:ff:ff"
_COMMAND_SECONDS: Final = 240.0
_REMEDY: Final = (
    "run it as root, or allow user namespaces: on Ubuntu 24.04, with "
    "`sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`"
)

#: Process 1 of a machine: mounts its folders, then reaps orphans until its input ends.
_BOOT: Final = """
set -e
name=$1 hosts=$2 tmp=$3
shift 3
hostname "$name"
mount --bind "$hosts" /etc/hosts
mount -t tmpfs shm /dev/shm
while [ $# -gt 0 ]; do
  if [ -d "$1" ]; then mkdir -p "$tmp/$2"; else touch "$tmp/$2"; fi
  mount --bind "$1" "$tmp/$2"
  shift 2
done
mount --rbind "$tmp" /tmp
echo ready
read -r _
"""


@cache
def why_unavailable(*, as_any_user: bool = False) -> str | None:
    """Return why this host cannot make machines, or None. `as_any_user` counts on `become_root`."""
    is_root = os.geteuid() == 0
    if not (is_root or as_any_user):
        return "needs root, to make network namespaces"
    for program in ("ip", "unshare", "nsenter", "hostname"):
        if shutil.which(program) is None:
            return f"needs the program {program} (iproute2, util-linux and hostname of Debian)"
    trial = ("unshare", *_NAMESPACES, "--fork", "--mount-proc", "ip", "link", "add", "type", "veth")
    try:
        _run(*(() if is_root else _AS_ROOT), *trial)
    except RuntimeError as error:
        needs = f"needs {'' if is_root else 'root or user '}namespaces, and veth devices: {error}"
        return needs if is_root else f"{needs}; {_REMEDY}"
    return None


def become_root() -> None:
    """Unless this process is root, start its command again as the root of a user namespace.

    That root has no right that the user lacks, except over the namespaces that it makes.
    """
    if os.geteuid() != 0:
        os.execvp(_AS_ROOT[0], [*_AS_ROOT, sys.executable, *sys.orig_argv[1:]])  # noqa: S606


class Traffic(NamedTuple):
    """The bytes of a network interface, with all headers."""

    received: int
    sent: int


class Network:
    """A private network of machines. Leaving its `with` block ends all their processes.

    Args:
        folder: Where the machines' disks are kept.
        shared: Programs that the machines must see with their folders, even under `/tmp`.
    """

    def __init__(self, folder: Path, shared: Iterable[Path] = ()) -> None:
        self.folder = folder
        self.shared = {one if one.parent == _TMP else one.parent for one in shared}
        self.machines: list[Machine] = []
        #: (sender, receiver).
        self._cuts: set[tuple[Machine, Machine]] = set()
        self._switch = _hold("unshare", "--net", "bash", "-c", "echo ready; read -r _")

    def __enter__(self) -> Self:
        try:
            self.ip(f"link add {BRIDGE} up address {_BRIDGE_MAC} type bridge")
        except BaseException:
            _release(self._switch)
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(_release, self._switch)
            for machine in self.machines:
                stack.callback(machine.power_off)

    def add(self, name: str, environment: Mapping[str, str] | None = None) -> Machine:
        """Power on a new machine. The first has the address 10.0.0.1, the next 10.0.0.2."""
        machine = Machine(self, name, len(self.machines) + 1, environment or {})
        self.machines.append(machine)
        machine.power_on()
        return machine

    def cut(self, side: Iterable[Machine], other: Iterable[Machine]) -> None:
        """Silently drop all packets between two groups of running machines, until `heal`."""
        pairs = list(product(side, other))
        self.set_cuts([*self._cuts, *pairs, *((two, one) for one, two in pairs)])

    def heal(self) -> None:
        """End all cuts."""
        self.set_cuts([])

    def set_cuts(self, pairs: Iterable[tuple[Machine, Machine]]) -> None:
        """Silently drop the packets of exactly these pairs of a sender and a receiver."""
        before, self._cuts = self._cuts, set(pairs)
        for sender, receiver in before ^ self._cuts:
            if sender.is_on:
                with sender.entered():
                    _divert(receiver.address, is_cut=(sender, receiver) in self._cuts)

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Put this thread into the namespace of the bridge, like `Machine.entered`."""
        return _entered(self._switch.pid)

    def ip(self, command: str) -> None:
        """Run `ip` in the namespace of the bridge."""
        _run("nsenter", f"--target={self._switch.pid}", "--net", "ip", *command.split())


class Machine:
    """One machine. Create it with `Network.add`."""

    def __init__(
        self, network: Network, name: str, number: int, environment: Mapping[str, str]
    ) -> None:
        self.name = name
        self.address = f"10.0.0.{number}"
        self.mac = f"02:00:00:00:00:{number:02x}"
        #: The machine's `HOME` as this host sees it, also while the machine is off.
        self.disk = network.folder / name / "disk"
        #: The machine's `/tmp` as this host sees it. Each boot empties it.
        self.tmp = network.folder / name / "tmp"
        self._network = network
        self._number = number
        self._environment = {
            "HOME": str(HOME),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(_PROJECT),
            "LANG": "C.UTF-8",
            **environment,
        }
        self._holder: subprocess.Popen[str] | None = None
        self._init = 0

    @property
    def is_on(self) -> bool:
        """Whether the machine has power."""
        return self._holder is not None

    def power_on(self) -> None:
        """Boot the machine. It runs no programs until `run` starts some."""
        shutil.rmtree(self.tmp, ignore_errors=True)
        self.tmp.mkdir(parents=True)
        self.disk.mkdir(exist_ok=True)
        hosts = self.tmp / "hosts"
        hosts.write_text(f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        mounts = [str(self.disk), HOME.name]
        # The machine's /tmp would hide a project or an interpreter in this host's /tmp.
        for needed in sorted(
            {_PROJECT, Path(sys.prefix), Path(sys.base_prefix), *self._network.shared}
        ):
            if needed.is_relative_to(_TMP):
                mounts += [str(needed), str(needed.relative_to(_TMP))]
        self._holder = _hold(
            *("unshare", *_NAMESPACES, "--fork", "--mount-proc"),
            *("bash", "-c", _BOOT, "init", self.name, str(hosts), str(self.tmp), *mounts),
        )
        self._init = psutil.Process(self._holder.pid).children()[0].pid
        self._network.ip(
            f"link add port{self._number} up master {BRIDGE} type veth "
            f"peer eth0 address {self.mac} netns {self._init}"
        )
        self.run(f"ip link set lo up; ip address add {self.address}/24 dev eth0")
        self.run("ip link set eth0 up")

    def power_off(self) -> None:
        """End all processes at once. No peer is told that its connections have closed."""
        holder, self._holder = self._holder, None
        if holder is not None:
            try:
                self._network.ip(f"link del port{self._number}")
            finally:
                _release(holder)

    def kill(self, *, silently: bool = False) -> None:
        """Kill all programs. `silently` first unplugs the machine, so that no peer is told."""
        if silently:
            self._network.ip(f"link set port{self._number} down")
        self.run("kill -KILL -1", check=False)  # It sees only the processes of this machine.

    def plug_in(self) -> None:
        """Connect a machine again that `kill` has unplugged."""
        self._network.ip(f"link set port{self._number} up")

    def set_paused(self, *, is_paused: bool) -> None:
        """Suspend or continue all programs."""
        self.run(f"kill -{'STOP' if is_paused else 'CONT'} -1", check=False)

    def traffic(self) -> Traffic:
        """Return the counters of the machine's interface."""
        counters = Path(f"/proc/{self._init}/net/dev").read_text().partition("eth0:")[2].split()
        return Traffic(int(counters[0]), int(counters[8]))

    def waits_for_cpu(self) -> dict[int, float]:
        """Return {thread: the seconds that it has waited for a CPU}, if the kernel counts them."""
        waits = {}
        for process in Path(f"/proc/{self._init}/root", "proc").iterdir():
            with contextlib.suppress(OSError):  # It has ended meanwhile.
                for thread in (process / "task").iterdir() if process.name.isdigit() else ():
                    _running_ns, waiting_ns, _turns = (thread / "schedstat").read_text().split()
                    waits[int(thread.name)] = int(waiting_ns) / 1e9
        return waits

    def program(self, *words: str) -> list[str]:
        """Like `command`, for a program that keeps the caller's environment."""
        enter = ["nsenter", f"--target={self._init}", *_NAMESPACES]
        # No proxy can be reached from here, and etcd would send its peers' traffic to one.
        unset = [f"--unset={name}" for name in os.environ if name.lower() in _PROXIES]
        return [
            *enter,
            "env",
            *unset,
            "TMPDIR=/tmp",
            "sh",
            "-c",
            f'cd {HOME} && exec "$@"',
            "sh",
            *words,
        ]

    def erase_disk(self) -> None:
        """Replace the disk of a machine that is off with an empty one."""
        shutil.rmtree(self.disk)
        self.disk.mkdir()

    def command(self, script: str) -> list[str]:
        """Return the arguments that run a shell script on this machine, in its home folder."""
        if not self.is_on:
            raise RuntimeError(f"{self.name} is off")
        variables = [f"{name}={value}" for name, value in self._environment.items()]
        enter = ["nsenter", f"--target={self._init}", *_NAMESPACES]
        return [*enter, "env", "-i", *variables, "bash", "-ec", f"cd\n{script}"]

    def run(self, script: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a shell script on this machine, and wait for it."""
        return _run(*self.command(script), check=check)

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Put this thread on the machine's network.

        The sockets, threads and processes that it creates meanwhile stay there.
        """
        return _entered(self._init)


def _divert(address: str, *, is_cut: bool) -> None:
    """Set or delete the ARP entry of a cut; see arp(7). On a busy host, `ip` would be late."""
    mac = bytes.fromhex(_BRIDGE_MAC.replace(":", ""))
    request = struct.pack(
        "H2x4s8x H14s i 16x 16s",
        *(socket.AF_INET, socket.inet_aton(address), _ARPHRD_ETHER, mac, _ATF_COM_PERM, b"eth0"),
    )
    with socket.socket(type=socket.SOCK_DGRAM) as handle:
        try:
            fcntl.ioctl(handle, _SIOCSARP if is_cut else _SIOCDARP, request)
        except OSError as error:
            if error.errno != errno.ENXIO:  # A machine that has rebooted has no entry.
                raise


@contextlib.contextmanager
def _entered(process_id: int) -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open("rb") as before:
        try:
            with Path(f"/proc/{process_id}/ns/net").open("rb") as inside:
                _enter(inside.fileno())
            yield
        finally:
            _enter(before.fileno())


def _enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


def _run(*words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(  # noqa: S603  # the commands of this process
        words,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_COMMAND_SECONDS,
        check=False,
        # Otherwise Ctrl-C would also end the commands that clean up.
        start_new_session=True,
    )
    if check and done.returncode != 0:
        raise RuntimeError(f"{words[-1]!r} failed: {done.stdout}{done.stderr}".strip())
    return done


def _hold(*words: str) -> subprocess.Popen[str]:
    """Start a process that owns namespaces, and wait until they exist."""
    holder = subprocess.Popen(  # noqa: S603  # the commands of this process
        words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    if holder.stdout is None or holder.stdout.readline() != "ready\n":
        _release(holder)
        raise RuntimeError("cannot make namespaces; the cause is on standard error")
    return holder


def _release(holder: subprocess.Popen[str]) -> None:
    """End a holder. If it is process 1 of a machine, the kernel kills all other processes."""
    holder.communicate("\n", timeout=_COMMAND_SECONDS)
