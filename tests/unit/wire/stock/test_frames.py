"""Tests the versions and the golden examples of Phoenix Channels frames."""

import json
import re

import pytest

from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.wire.stock.frames import Version, decode_frame, encode_json, version_of
from tests.golden.phoenix_frames import CLIENT_V1, CLIENT_V2, server_frames
from tests.project_files import ROOT

GOLDEN = ROOT / "tests" / "golden"


@pytest.mark.parametrize(
    ("vsn", "version"),
    [
        (None, Version.V1),
        ("1.0.0", Version.V1),
        ("1.0.7", Version.V1),
        ("2.0.0", Version.V2),
        ("2.0.12", Version.V2),
        ("2.1.0", None),
        ("3.0.0", None),
        ("2.0", None),
        ("2.0.", None),
        ("2.0.0.0", None),
        ("2.0.\u0663", None),
        ("", None),
        ("two", None),
    ],
)
def test_the_parameter_vsn_chooses_the_framing(vsn: str | None, version: Version | None) -> None:
    """The default is version 1. An unsupported version is refused."""
    assert version_of(vsn) is version


@pytest.mark.parametrize("name", CLIENT_V2)
def test_a_golden_frame_of_a_client_of_version_2_decodes_for_ever(name: str) -> None:
    """Deployed stock clients keep working."""
    text = (GOLDEN / "phoenix-v2" / f"client-{name}.json").read_text(encoding="utf-8")
    assert decode_frame(Version.V2, text) == CLIENT_V2[name]


@pytest.mark.parametrize("name", CLIENT_V1)
def test_a_golden_frame_of_a_client_of_version_1_decodes_for_ever(name: str) -> None:
    text = (GOLDEN / "phoenix-v1" / f"client-{name}.json").read_text(encoding="utf-8")
    assert decode_frame(Version.V1, text) == CLIENT_V1[name]


@pytest.mark.parametrize(
    ("version", "frame"),
    [
        (Version.V1, b'{"topic":"t","event":"broadcast","payload":"%b","ref":"4"}'),
        (Version.V2, b'["3","4","t","broadcast","%b"]'),
        (Version.V2, b"\x03\x01\x01\x01\x01\x00\x0034te%b"),
    ],
    ids=["version 1", "version 2", "binary"],
)
def test_an_oversized_frame_is_decoded_enough_for_a_reply(version: Version, frame: bytes) -> None:
    data = frame % (b"x" * CLIENT_FRAME_BYTES_MAX)
    found = decode_frame(version, data if frame[0] == 3 else data.decode())
    assert (found.ref, found.topic, found.event, found.payload) == ("4", "t", "broadcast", None)
    assert found.refusal is not None
    assert str(CLIENT_FRAME_BYTES_MAX) in found.refusal


@pytest.mark.parametrize("version", Version)
def test_server_frames_match_the_golden_frames(version: Version) -> None:
    """They match byte for byte, so that two releases serving one room give the same refs."""
    folder = GOLDEN / f"phoenix-v{version}"
    found = {path.stem: path.read_bytes().strip() for path in folder.glob("server-*.json")}
    assert found == {f"server-{name}": frame for name, frame in server_frames(version).items()}


def test_each_golden_file_is_checked() -> None:
    for version, names in ((1, CLIENT_V1), (2, CLIENT_V2)):
        folder = GOLDEN / f"phoenix-v{version}"
        files = {path.name for path in folder.iterdir() if path.name.startswith("client-")}
        assert files == {f"client-{name}.json" for name in names}


def test_the_document_shows_golden_frames() -> None:
    """The version 2 examples in docs/clients/phoenix.md are tested."""
    document = (GOLDEN.parents[1] / "docs" / "clients/phoenix.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```json\n(.*?)^```$", document, re.MULTILINE | re.DOTALL)
    shown = {line for block in blocks for line in block.splitlines()}
    golden = {
        path.read_text(encoding="utf-8").strip() for path in (GOLDEN / "phoenix-v2").iterdir()
    }
    assert shown
    assert shown <= golden


def test_json_is_written_without_white_space() -> None:
    """Parts of frames are concatenated as bytes."""
    assert encode_json({"a": [1, None]}) == b'{"a":[1,null]}'
    assert json.loads(encode_json("room:\u2028")) == "room:\u2028"
