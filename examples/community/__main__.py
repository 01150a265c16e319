"""Runs the community, and `presence serve` beside it."""

import argparse
import json
import os
import secrets
import sys
from pathlib import Path
from subprocess import PIPE, Popen

import uvicorn

from examples.community.api import create_app


def push(user: str, text: str) -> None:
    """Stand in for APNs or FCM."""
    print(f"Push to {user}: {text!r}", flush=True)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=8000, help="the service takes the next one")
parser.add_argument("--data", type=Path, default=Path("build/community-data"), help="its folder")
arguments = parser.parse_args()
port, data = arguments.port, arguments.data.resolve()

# Open pages outlast a restart, because the service keeps its port, its key and its records.
data.mkdir(parents=True, exist_ok=True)
key_file = data / "token.key"
if not key_file.exists():
    key_file.touch(mode=0o600)
    key_file.write_text(secrets.token_hex(32))
state = os.environ | {"PRESENCE_STATE_DIR": str(data / "presence")}

# With --stdin, the server ends when this program does.
serve = [sys.executable, "-m", "presence_actors.cli", "serve", "--json", "--stdin"]
serve += [f"--port={port + 1}", f"--jwt-key-file={key_file}"]
serve += ["--metrics-port=off", "--log-level=error"]
serve += [f"--origin=http://{host}:{port}" for host in ("127.0.0.1", "localhost")]
with Popen(serve, stdin=PIPE, stdout=PIPE, env=state) as server:  # noqa: S603  # our own command
    if not (ready := server.stdout and server.stdout.readline()):
        sys.exit("presence serve has not started")
    app = create_app(json.loads(ready)["url"], key_file.read_bytes(), data / "tables.json", push)
    uvicorn.run(app, port=port, access_log=False)
