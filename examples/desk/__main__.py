"""Runs the desk, and `presence serve` beside it."""

import argparse
import contextlib
import json
import os
import secrets
import signal
import sys
from pathlib import Path
from subprocess import PIPE, Popen

HERE = Path(__file__).parent

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=3000, help="the service takes the next one")
parser.add_argument("--data", type=Path, default=Path("build/desk"), help="the folder for tickets")
arguments = parser.parse_args()
port, data = arguments.port, arguments.data.resolve()
data.mkdir(parents=True, exist_ok=True)
signal.signal(signal.SIGTERM, signal.default_int_handler)

# Open pages outlast a restart, because the service keeps its port, its keys and its records.
key_files = {"TOKEN_KEY": data / "token.key", "WEBHOOK_KEY": data / "hook.key"}
for file in key_files.values():
    if not file.exists():
        file.touch(mode=0o600)
        file.write_text(secrets.token_hex(32))
keys = {name: file.read_text() for name, file in key_files.items()}

with contextlib.suppress(KeyboardInterrupt):
    # With --stdin, the server ends when this program does.
    serve = [sys.executable, "-m", "presence_actors.cli", "serve", "--json", "--stdin"]
    serve += [f"--port={port + 1}", "--metrics-port=off", "--log-level=error"]
    serve += [f"--jwt-key-file={data}/token.key", f"--webhook-key-file={data}/hook.key"]
    serve += [f"--webhook=http://127.0.0.1:{port}/api/presence"]
    serve += [f"--origin=http://{host}:{port}" for host in ("127.0.0.1", "localhost")]
    # The service keeps its data beside the tickets, and so remembers whose leave it owes the desk.
    state = os.environ | {"PRESENCE_STATE_DIR": str(data / "presence")}
    with Popen(serve, stdin=PIPE, stdout=PIPE, env=state) as server:  # noqa: S603  # our own command
        if not (ready := server.stdout and server.stdout.readline()):
            sys.exit("presence serve has not started")
        settings = {"GATEWAYS": json.loads(ready)["url"], "DESK_FILE": str(data / "desk.json")}
        start = ["node_modules/.bin/next", "start", "--hostname=127.0.0.1", f"--port={port}"]
        with Popen(start, cwd=HERE, env=os.environ | keys | settings) as app:  # noqa: S603
            try:
                sys.exit(app.wait())
            finally:
                app.kill()  # Asked to stop, it would wait for the connections of open pages.
