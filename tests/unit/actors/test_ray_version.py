"""Which Ray will do."""

import pytest

from presence_actors.actors.ray_version import other_release, require_ray
from presence_actors.errors import UsageError


@pytest.mark.parametrize("version", ["2.60.0", "2.61.0rc1", "2.100.0", "3.0.0.dev0"])
def test_a_ray_from_2_60_on_will_do(version: str) -> None:
    """Compared as numbers: 2.100 is newer than 2.60."""
    require_ray(version)


@pytest.mark.parametrize("version", ["2.59.3", "2.9.0", "1.99.0", "unknown"])
def test_an_older_ray_is_refused_with_what_is_needed(version: str) -> None:
    """One line: which one is there, which is needed, how to get it."""
    with pytest.raises(UsageError) as refused:
        require_ray(version)
    assert str(refused.value) == (
        f'Ray {version} is too old: 2.60 or newer is needed; install one: pip install "ray>=2.60"'
    )


@pytest.mark.parametrize(
    ("theirs", "says"),
    [
        (("2.61.0", "3.11.7"), 'pip install "ray==2.61.0"'),
        (("2.60.0", "3.12.1"), "in an environment of Python 3.12.1"),
        (("2.9.3", "3.11.7"), 'install a newer one there: pip install "ray>=2.60"'),
    ],
)
def test_a_ray_of_another_release_is_named_with_what_mends_it(theirs, says) -> None:
    ray, python = theirs
    refusal = (
        f"Version mismatch: The cluster was started with:\n    Ray: {ray}\n    Python: {python}\n"
        "This process on node 127.0.0.1 was started with:\n    Ray: 2.60.0\n    Python: 3.11.7\n"
    )
    error = str(other_release(refusal, "127.0.0.1:6379"))
    assert f"is {ray} on Python {python}, and the one here is 2.60.0 on Python 3.11.7" in error
    assert error.endswith(says)
    assert other_release("Failed to connect to Ray cluster", "127.0.0.1:6379") is None
