"""Follows a page of the manual: types its commands into a shell, and saves its files."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

_BLOCK = re.compile(r"^ *(```|~~~)([^\n]*)\n(.*?)^ *\1$", re.MULTILINE | re.DOTALL)
ACTIVATE = "$ . .venv/bin/activate\n"


def code_blocks(page):
    """Return all fenced blocks of a page, except drawings."""
    return [text for _, kind, text in _BLOCK.findall(text_of(ROOT / page)) if kind != "mermaid"]


class Reader(contextlib.ExitStack):
    """A user in a new folder. Free ports stand in for those of the page."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.port = first_of_free_ports(3)
        self.app_port = self.port + 2
        (folder / "ports.toml").write_text(f"port = {self.port}\nmetrics_port = 0\n")
        self.environment = os.environ | {
            "PRESENCE_CONFIG": str(folder / "ports.toml"),
            "PRESENCE_STATE_DIR": str(folder / "state"),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
        }

    def clones(self):
        """Copy the project, to install it from there. `npm pack` writes into its source."""
        built = shutil.ignore_patterns(".*", "__pycache__", "build", "dist", "node_modules")
        shutil.copytree(ROOT, self.folder / "presence-actors", symlinks=True, ignore=built)
        self.environment.pop("PYTHONPATH", None)

    def _with_ports(self, text):
        text = re.sub(r"\b4000\b", str(self.port), text)
        return re.sub(r"\b(8000|5173)\b", str(self.app_port), text)

    def saves(self, name, block):
        """Add a block to the end of a file."""
        with (self.folder / name).open("a", encoding="utf-8") as file:
            file.write(self._with_ports(block))

    def _open_terminal(self, lines):
        output = self.enter_context(tempfile.NamedTemporaryFile())  # noqa: SIM115
        # `set -e` would overlook a failure before `&&`.
        script = "".join(f"{{ {line.removeprefix('$ ')}\n}} || exit\n" for line in lines)
        shell = subprocess.Popen(
            ["/bin/sh", "-c", self._with_ports(script)],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self.callback(stop, shell)
        return shell, Path(output.name)

    def runs(self, block):
        """Type the commands into a new terminal, and return what they have printed."""
        shell, output = self._open_terminal(block.splitlines())
        assert shell.wait() == 0, output.read_text()
        return output.read_text()

    def starts(self, block, *, ready):
        """Like `runs`, but the last command goes on. Return it and its output once it is ready."""
        *first, last = block.splitlines()
        shell, output = self._open_terminal([*first, "exec " + last.removeprefix("$ ")])

        def is_ready():
            assert shell.poll() is None, output.read_text()
            return ready in output.read_text()

        until(is_ready, within_s=120, what=ready)
        return shell, output


def stop(shell):
    """End what runs in a terminal."""
    if shell.poll() is None:
        os.killpg(shell.pid, signal.SIGTERM)
        shell.wait()
