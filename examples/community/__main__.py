"""Runs the community, and `presence serve` beside it with a throwaway key."""

import argparse
import json
import secrets
import sys
from subprocess import PIPE, Popen
from tempfile import NamedTemporaryFile

import uvicorn

from examples.community.api import create_app
from presence_actors.backend import Backend


def push(user: str, text: str) -> None:
    """Stand in for APNs or FCM."""
    print(f"Push to {user}: {text!r}", flush=True)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=8000)
port = parser.parse_args().port
key = secrets.token_hex(32).encode()

with NamedTemporaryFile(buffering=0) as key_file:
    key_file.write(key)
    # With --stdin, the server ends when this program does.
    serve = [sys.executable, "-m", "presence_actors.cli", "serve", "--port=0", "--json", "--stdin"]
    serve += [f"--jwt-key-file={key_file.name}", "--log-level=error"]
    serve += [f"--origin=http://{host}:{port}" for host in ("127.0.0.1", "localhost")]
    with Popen(serve, stdin=PIPE, stdout=PIPE) as server:  # noqa: S603  # our own command
        if not (ready := server.stdout and server.stdout.readline()):
            sys.exit("presence serve has not started")
        gateway = json.loads(ready)["url"]
        with Backend(gateway, key=key) as presence:
            uvicorn.run(create_app(presence, gateway, push), port=port, access_log=False)
