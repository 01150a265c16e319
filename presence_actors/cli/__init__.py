"""The `presence` command line.

`commands.py` lists the commands. They are in `run/`, `examine/` and `act/`, and in the laboratory;
each of their modules has a `register` function. Commands import Ray, the server and the client
lazily, so that `--help` stays fast. An expected failure must print one line and no stack trace. The
tests are in `tests/unit/cli` and `tests/integration/cli`.
"""

import codecs
import gc
import io
import json
import signal
import sys
from typing import Final

from presence_actors.errors import ConfigError, PresenceError, UsageError

#: Exit status for a usage error. Other failures exit with 1.
_USAGE_STATUS: Final = 2
_INTERRUPTED_STATUS: Final = 130
#: Exit status of a program killed by SIGPIPE. The signal itself stays ignored, because a closed
#: socket would also raise it.
_BROKEN_PIPE_STATUS: Final = 141
#: Of an error that quotes a huge input, only this much of its start and its end is printed.
_ERROR_END_CHARACTERS: Final = 1_000
#: Imports create many objects and no garbage, so frequent collections only slow a command's start.
_COLLECT_AFTER_OBJECTS: Final = 50_000


def main() -> None:
    """Run a command. Print an expected failure as one line on standard error."""
    if not hasattr(signal, "SIGHUP"):
        _print_error(UsageError("the commands do not run on Windows", remedy="use WSL"))
        sys.exit(_USAGE_STATUS)
    gc.set_threshold(_COLLECT_AFTER_OBJECTS)
    _escape_unprintable()
    # Imported here, because the laboratory's commands import this package for its helpers.
    from presence_actors.cli.commands import app
    from presence_actors.runtime.process import ENDING_SIGNALS

    # Turn these into exceptions, so that a half-started cluster is cleaned up.
    for ending in ENDING_SIGNALS - {signal.SIGINT}:
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    try:
        try:
            app()
        except ModuleNotFoundError as error:
            if error.name == "ray":
                from presence_actors.actors.release import require_ray

                require_ray()
            raise
    except (ConfigError, UsageError) as error:
        _print_error(error)
        sys.exit(_USAGE_STATUS)
    except PresenceError as error:
        _print_error(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED_STATUS)
    except SystemExit as end:
        # Both rich and click exit with 1 on a broken pipe, as in `presence status | head -2`.
        if isinstance(end.__context__, BrokenPipeError):
            sys.exit(_BROKEN_PIPE_STATUS)
        raise


def _escape_unprintable() -> None:
    """Escape what the output's encoding lacks. JSON's escapes keep the meaning of `--json`."""

    def escaped(error: UnicodeError) -> tuple[str, int]:
        assert isinstance(error, UnicodeEncodeError)  # noqa: S101  # nothing is read from there
        return json.dumps(error.object[error.start : error.end])[1:-1], error.end

    codecs.register_error("presence.escape", escaped)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="presence.escape")


def _print_error(error: PresenceError) -> None:
    # Print one line even if the error quotes text with line breaks.
    line = " ".join(str(error).split())
    if len(line) > 2 * _ERROR_END_CHARACTERS:
        line = f"{line[:_ERROR_END_CHARACTERS]} ... {line[-_ERROR_END_CHARACTERS:]}"
    print("presence:", line, file=sys.stderr)  # noqa: T201
