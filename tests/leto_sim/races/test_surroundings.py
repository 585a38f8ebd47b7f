"""A search has the worker and the fixtures of its test's ordinary run."""

import pytest

from tests.leto_sim.races.running import UNCONFINED, run, with_suite

pytestmark = pytest.mark.extended

XDIST = "-p", "xdist.plugin"
SHORT_SEARCH = "--leto-races", "--leto-seeds=2"

CONTROLLER = """
import os, socket

def pytest_configure(config):
    if hasattr(config, "workerinput"):
        socket.create_connection(("127.0.0.1", config.workerinput["port"])).close()
        config.workerinput["no plain data"] = lambda: None
        os.environ["PORT"] = str(config.workerinput["port"])
    else:
        os.mkdir("only once")
        config.server = socket.create_server(("127.0.0.1", 0))
        config.add_cleanup(config.server.close)

def pytest_configure_node(node):
    node.workerinput["port"] = node.config.server.getsockname()[1]
    node.workerinput["too long for the environment"] = "x" * 3_000_000
"""


def test_a_search_is_the_same_worker_and_only_its_plugins_reach_the_controller(tmp_path):
    (tmp_path / "conftest.py").write_text(CONTROLLER)
    addition = """
try:
    socket.create_connection(("127.0.0.1", int(os.environ["PORT"]))).close()
except ConnectionRefusedError:
    Path("refused").touch()

def test_worker(worker_id, testrun_uid):
    assert ("gw0", os.environ["PYTEST_XDIST_TESTRUNUID"]) == (worker_id, testrun_uid)
    twice(int)
"""
    with_suite(tmp_path, addition)

    printed = run(tmp_path, *SHORT_SEARCH, *XDIST, "-n1", "test_it.py::test_worker")

    assert "1 searched (0 with a race)" in printed
    assert (tmp_path / "refused").exists()


SETTINGS = """
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop", "TEST": {"NAME": "db"}}
}
"""
DJANGO_TESTS = """
from django.contrib.contenttypes.models import ContentType
from django.db import connection

@pytest.mark.django_db
@pytest.mark.parametrize("number", range(2))
def test_orders(number):
    ContentType.objects.create(app_label="shop", model="order")
    twice(int)
    if is_simulated():
        Path(f"searched {connection.settings_dict['NAME']} {number}").touch()
"""


@pytest.mark.parametrize("workers, databases", [(0, ["db"]), (2, ["db_gw0", "db_gw1"])])
def test_each_worker_searches_with_its_own_django_database_and_removes_it(
    tmp_path, workers, databases
):
    (tmp_path / "settings.py").write_text(SETTINGS)
    plugins = *XDIST, f"-n{workers}", "-p", "pytest_django.plugin", "--ds=settings"
    # Django leaves the connection of a thread that has ended to the garbage collector.
    options = *SHORT_SEARCH, UNCONFINED, *plugins, "-Wignore::ResourceWarning"

    printed = run(with_suite(tmp_path, DJANGO_TESTS), *options, "test_it.py::test_orders")

    assert "2 searched (0 with a race)" in printed
    assert databases == sorted({path.name.split()[1] for path in tmp_path.glob("searched *")})
    assert [] == list(tmp_path.glob("db*"))


def test_a_wider_fixture_that_is_requested_by_name_or_extended_is_torn_down(tmp_path):
    addition = """
import sqlite3, tempfile

@pytest.fixture(scope="session")
def database():
    folder = tempfile.mkdtemp(prefix="database", dir=".")
    connection = sqlite3.connect(":memory:")
    yield
    connection.close()  # only its own thread can
    os.rmdir(folder)

def test_uses_it_by_name(request):
    request.getfixturevalue("database")
    twice(int)

class TestExtension:
    @pytest.fixture
    def database(self, database):
        return "extended"

    def test_uses_it_indirectly(self, database):
        assert "extended" == database
        twice(int)
"""

    printed = run(with_suite(tmp_path, addition), *SHORT_SEARCH, UNCONFINED, "-kuses_it")

    assert "2 searched (0 with a race)" in printed
    assert [] == list(tmp_path.glob("database*"))
