"""The headers in which a command gives its times."""

import pytest

from presence_actors.wire.http_headers import ISSUED_BEFORE_HEADER, MADE_HEADER, time_in
from presence_actors.wire.validation import FrameRefused


def test_each_header_has_its_unit() -> None:
    headers = {MADE_HEADER: "7", ISSUED_BEFORE_HEADER: "1700000000"}
    assert [time_in(headers, name) for name in headers] == [7, 1_700_000_000_000]
    assert time_in({}, MADE_HEADER) is None


@pytest.mark.parametrize("text", ["", "-1", "1.5", "soon", "٣", "9" * 16])
def test_a_time_that_is_no_whole_number_is_refused_with_its_unit(text: str) -> None:
    with pytest.raises(FrameRefused, match="Presence-Made: give whole milliseconds"):
        time_in({MADE_HEADER: text}, MADE_HEADER)
