"""Writes files that only their owner can read."""

import os
import tempfile
from pathlib import Path

from presence_actors.storage.folders import replace_durably


def write_secret(path: Path, content: bytes) -> None:
    """Atomically write a file that only its owner can ever read.

    An interruption, a power cut or a full disk leaves the previous content in place.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.")
    written = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
        replace_durably(written, path)
    finally:
        written.unlink(missing_ok=True)
