"""Reads the table of names, texts and times that tests send through every interface."""

import json
from pathlib import Path

TEXTS = json.loads(Path(__file__).with_suffix(".json").read_bytes())


def text_at(index):
    """A text as it is given, and as a status shows it; the table repeats."""
    return TEXTS["texts"][index % len(TEXTS["texts"])]
