"""The choice of the cases of a parametrized test that CI runs."""

import pytest


def thorough_except(cases, *quick):
    """Return the parameters for `cases`, in which all but the `quick` ones are marked thorough."""
    assert set(quick) <= set(cases)
    return [
        pytest.param(case, marks=[] if case in quick else pytest.mark.thorough) for case in cases
    ]
