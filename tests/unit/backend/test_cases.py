"""The Python kit in the cases that it shares with the TypeScript kit."""

import inspect

import pytest

from presence_actors.backend import Backend
from tests.kit_cases import CASES, case_of, judge, played


@pytest.mark.parametrize("name", CASES)
def test_the_kit_does_what_the_table_says(name):
    case = case_of(name)
    judge(case, played(case))


def test_each_call_has_a_case():
    """So a call cannot be added to one kit only."""
    calls = {name for name, _ in inspect.getmembers(Backend, inspect.isfunction) if name[0] != "_"}
    steps = [step for case in CASES.values() for step in case["steps"] if "error" not in step]
    assert calls - {step["call"][0] for step in steps} == {"as_async", "close"}
