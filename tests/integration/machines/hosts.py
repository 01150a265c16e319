"""Machines on which root can follow the manual, without changing this host.

Each has its own layer over the system's folders, and a folder of wheels in place of pip's index.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from presence_actors.lab.experiments.real.network import HOME, Network
from tests.project_files import ROOT, text_of

SYSTEM_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SYSTEM_PYTHON = shutil.which("python3.14", path=SYSTEM_PATH) or "/usr/bin/python3.14"

_MOUNT = """
for folder in etc home opt var; do
  mkdir -p $folder work/$folder
  mount -t overlay overlay -o lowerdir=/$folder,upperdir=$HOME/$folder,workdir=$HOME/work/$folder \
    /$folder
done
mount -t tmpfs -o mode=755 run /run
chmod 1777 /tmp
{ cat /tmp/hosts; echo 10.0.0.1 presence.example; } >/etc/hosts
sed -i "s|:/root:|:$HOME:|" /etc/passwd
"""


def steps(page: str, heading: str) -> list[str]:
    """Return a script for each block of a section. A block that names a file is written to it."""
    section = text_of(ROOT / page).partition(f"# {heading}\n")[2].partition("\n##")[0]
    blocks = re.findall(r"^```(\w+)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    assert blocks, heading
    return [
        text if language == "bash" else f"printf %s {shlex.quote(text)} >{text.split()[1]}"
        for language, text in blocks
    ]


def download_wheels(folder: Path, source: Path = ROOT) -> None:
    """Download the locked versions of what the service, its build and Ray's jobs need."""
    pins = re.findall(r"(?m)^([\w.-]+)(?:\[.*\])?(==\S+)", text_of(source / "requirements.lock"))
    (listed := folder / ("pins" if source == ROOT else "other-pins")).write_text(
        "\n".join(map("".join, pins))
    )
    project = tomllib.loads(text_of(source / "pyproject.toml"))
    needed = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    needed += ["ray[default]", *project["project"]["optional-dependencies"].get("s3", ())]
    # The installer of 0.5.0 takes the system's default, which may be older.
    python = SYSTEM_PYTHON if source == ROOT else shutil.which("python3", path=SYSTEM_PATH)
    pip = [sys.executable, "-m", "pip", "--python", python]
    subprocess.run([*pip, "download", "-qq", "-c", listed, *needed], cwd=folder, check=True)


def copy_project(folder: Path) -> None:
    others = shutil.ignore_patterns(".*", "__pycache__", "build", "node_modules", "tests")
    shutil.copytree(ROOT, folder, symlinks=True, ignore=others)


class Host:
    """A machine with root's shell. What the commands print appears in a failure's report."""

    def __init__(self, network: Network, name: str, **environment: str) -> None:
        self.machine = network.add(name, {"PYTHONPATH": "", **environment})
        self.boot()

    def boot(self) -> None:
        self.machine.run(_MOUNT)

    def reboot(self) -> None:
        """Cut the power, and boot again."""
        self.machine.power_off()
        self.machine.power_on()
        self.boot()

    def run(self, *scripts: str) -> str:
        script = "\n".join(scripts)
        # A pipe would stay open in the daemons that the script starts.
        with tempfile.TemporaryFile("w+") as file:
            command = self.machine.command(script)
            status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
            file.seek(0)
            output = file.read()
        sys.stderr.write(f"{self.machine.name}# {script}\n{output}")
        assert status == 0
        return output


class Server(Host):
    """Has the system's programs, and nothing of this project or its environment."""

    def __init__(self, network: Network, name: str, wheels: Path) -> None:
        super().__init__(network, name, PATH=SYSTEM_PATH)
        shutil.copytree(wheels, self.machine.disk / "wheels", copy_function=os.link)
        settings = f"[global]\nno-index = yes\nfind-links = {HOME}/wheels"
        self.run("chmod -R a+rX wheels", f"echo '{settings}' >/etc/pip.conf")

    def service_processes(self) -> str:
        return self.run("pgrep -a -u presence || [ $? = 1 ]")


class Laptop(Host):
    """Has this environment, and runs its commands in a copy of the project."""

    def __init__(self, network: Network) -> None:
        super().__init__(network, "laptop")
        self.clone = self.machine.disk / "clone"
        copy_project(self.clone)

    def run(self, *scripts: str) -> str:
        return super().run("cd clone", *scripts)
