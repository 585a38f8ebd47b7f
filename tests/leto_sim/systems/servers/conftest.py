import pytest

from tests.support.sims import Servers


@pytest.fixture
def alone():
    """A cluster of one server, at work."""
    return Servers()
