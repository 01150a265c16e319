"""The generated pages of the manual match the source."""

import pytest

from tests.project_files import name_of, text_of
from tests.reference import pages


@pytest.mark.slow
def test_the_reference_is_current():
    outdated = [name_of(path) for path, text in pages().items() if text_of(path) != text]
    assert not outdated, "run `python -m tests.reference`"
