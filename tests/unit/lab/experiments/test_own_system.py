import pytest

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.own_system import own_systems


@pytest.mark.parametrize(
    ("text", "label", "arguments"),
    [
        ("./my adapter", "my adapter", ()),
        ("my system = ./my adapter", "my system", ()),
        ("slow='./my adapter' --ttl 75s", "slow", ("--ttl", "75s")),
        ("'my adapter' --ttl=75s", "my adapter --ttl=75s", ("--ttl=75s",)),
    ],
)
def test_an_adapter_takes_a_label_and_arguments(tmp_path, monkeypatch, text, label, arguments):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "my adapter").touch(0o700)
    (system,) = own_systems(Experiment(topology="halves", systems=(text,)), [])
    assert (system.label, system.path.name, system.arguments) == (label, "my adapter", arguments)
