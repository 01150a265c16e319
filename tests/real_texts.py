"""Reads the table of names, texts and times that tests send through every interface."""

import json
from pathlib import Path

TEXTS = json.loads(Path(__file__).with_suffix(".json").read_bytes())


def text_at(index):
    """Return a text as given and as a status shows it. The index wraps around."""
    return TEXTS["texts"][index % len(TEXTS["texts"])]
