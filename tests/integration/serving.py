"""Runs `presence serve` as a user does."""

import contextlib
import json
import os
import subprocess
import sys
from typing import NamedTuple


class Served(NamedTuple):
    """The process, and what `--json` has printed."""

    process: subprocess.Popen
    url: str
    http_url: str
    urls: list[str]
    metrics_urls: list[str]

    @property
    def gateway_urls(self):
        return self.urls

    def order(self, line):
        """Send a line to `--stdin`, and return the answer."""
        print(line, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()


@contextlib.contextmanager
def serving(*flags, folder=None, dev=True, **environment):
    """Yield a server that is ready; a throwaway one unless the flags give a port.

    Without a key it gets `--dev`, unless `dev` is false.
    """
    command = [sys.executable, "-m", "presence_actors.cli", "serve", "--json", "--stdin"]
    flags = [*map(str, flags)]
    has_port = any(flag.startswith("--port") for flag in flags)
    if dev and has_port and not any(flag.startswith(("--jwt", "--config")) for flag in flags):
        command.append("--dev")
    # Leaving the block closes the server's standard input, and waits for its exit.
    with subprocess.Popen(
        [*command, "--port=0", *flags],
        cwd=folder,
        env={**os.environ, **environment},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        line = process.stdout.readline()
        assert line, "the server has not started"
        yield Served(process, **json.loads(line))
