"""Each option reaches the node through each interface, and messages spell it as that one does."""

import copy
import inspect
import os
import pickle
import re
from functools import partial
from operator import attrgetter
from pathlib import Path
from urllib.parse import urlencode

import pytest
import sqlalchemy

from leto.raft import Config
from leto.raft.configuration import MemberRole
from leto.server.addresses import Address
from leto.server.admin.embedder import Embedder
from leto.server.settings import InvalidSettings
from leto_adapters.certificates import Tls, TlsFiles, TlsUnusable
from leto_adapters.commands import certs
from leto_adapters.commands import database as command
from leto_adapters.database import connect, start_node
from leto_adapters.database.node.hosting import Hosts
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.node_options import DEFAULTS, VALUE_TYPES, NodeKeywords, ValueType
from leto_adapters.replicated import replicate, replicate_blocking
from leto_adapters.replicated.hosting import lifecycle
from leto_adapters.startup.options import FLAGS
from tests.support.certificates import files_in

ADDRESS = "127.0.0.1:7001"
# For each option: a value, its text, where the node's plan has it, and what it has there.
CASES = {
    "config": (Config(trailing_entries=7), None, "settings.raft.trailing_entries", 7),
    "tls": (None, None, "services.tls.files.key.name", "node.key"),
    "secret": ("text", "text", "settings.secrets", ("text",)),
    "secret_file": (Path("secrets"), "secrets", "settings.secrets", ("new", "old")),
    "secret_optional": (True, "yes", "settings.secret_optional", True),
    "advertise": ("a:1", "a:1", "settings.advertise", "a:1"),
    "initial": (Path("old.db"), "old.db", "initial.name", "old.db"),
    "http": ("a:2", "a:2", "http_address", Address("a", 2)),
    "archive": (Path("kept"), "kept", "services.archive.directory.name", "kept"),
    "archive_keep": ("2h", "2h", "services.archive.retention_ms", 7_200_000),
    "priority": (0, "0", "settings.priority", 0),
    "role": ("learner", "learner", "settings.role", MemberRole.LEARNER),
    "repair": (False, "no", "settings.repairs", False),
    "pass_over": ([5, 8], "5,8", "settings.pass_over", (5, 8)),
}
SERVER_FLAGS = """
    announce diskreserve hand-back id join leader-wait listen log-format log-level master-name
    maxclients maxmemory maxmemory-clients numsub-per-node overload-policy protected-mode raftbind
    raftdir reads requirepass standalone timeout unixsocket unixsocketperm watchdog writes
"""


class Planned(BaseException):
    """Carries the plan of a node that would have started."""


@pytest.fixture(autouse=True)
def no_start(tmp_path, monkeypatch):
    def run_node(_machine, _wrapper, plan):
        raise Planned(plan)

    def run_database(settings):
        settings.validate()
        raise Planned(NodeSettings.decode(settings.encode()).plan(PageMachine(), Embedder()))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(lifecycle, "run_node", run_node)
    monkeypatch.setattr(Hosts, "start", staticmethod(run_database))
    monkeypatch.setattr(command, "run_in_foreground", run_database)
    Path("secrets").write_text("\nnew\nold\n")


def as_texts(options):
    return {name: CASES[name][1] for name in options if CASES[name][1]}


def through_django(**options):
    from leto_adapters.database.django.base import DatabaseWrapper  # noqa: PLC0415 - it has hooks

    wrapper = DatabaseWrapper({"NAME": "d", "TEST": {}, "OPTIONS": {"peers": ADDRESS, **options}})
    wrapper.get_new_connection(wrapper.get_connection_params())


def through_url(address, **options):
    query = {"address": address, "peers": address, **as_texts(options)}
    objects = {name: options[name] for name in options.keys() - query.keys()}
    sqlalchemy.create_engine(f"sqlite+leto:///d?{urlencode(query)}", connect_args=objects).connect()


def through_flags(address, **options):
    texts = {"address": address, "peers": address, **as_texts(options)}
    os.environ["LETO_SECRET"] = texts.pop("secret", "the file overrides this")
    texts |= {"tls_cert": "c/node.crt", "tls_key": "c/node.key", "tls_ca": "c/ca.crt"}
    command.main(["d", *(f"--{name.replace('_', '-')}={text}" for name, text in texts.items())])


INTERFACES = {
    "replicate": partial(replicate, PageMachine(), name="a", directory="d", join="a:1"),
    "replicate_blocking": partial(
        replicate_blocking, PageMachine(), name="a", directory="d", join="a:1"
    ),
    "connect": partial(connect, "d", peers=ADDRESS),
    "start_node": partial(start_node, "d", peers=ADDRESS),
    "django": through_django,
    "url": through_url,
    "flags": through_flags,
}


# The two secrets exclude each other, and a learner of the database does not ask for priority 0.
@pytest.mark.extended
@pytest.mark.parametrize("omitted", [("secret", "priority"), ("secret_file", "role")], ids=" ".join)
@pytest.mark.parametrize("interface", INTERFACES)
def test_each_option_passes_through_each_interface(interface, omitted):
    certs.create_certificates(Path("c"), [])
    options = {name: CASES[name][0] for name in DEFAULTS if name not in omitted}
    options["tls"] = Tls(TlsFiles(certificate="c/node.crt", key="c/node.key", authority="c/ca.crt"))
    if interface == "flags":
        del options["config"]

    with pytest.raises(Planned) as planned:
        INTERFACES[interface](address=ADDRESS, **options)

    [plan] = planned.value.args
    actual = {name: attrgetter(CASES[name][2])(plan) for name in options}
    assert {name: CASES[name][3] for name in options} == actual


def test_type_checkers_help_and_the_manual_know_each_option():
    page = Path(__file__).parents[2] / "docs/reference/node-options.md"

    assert [*DEFAULTS] == [*NodeKeywords.__annotations__]
    for function in (replicate, replicate_blocking):
        assert DEFAULTS.keys() < inspect.signature(function).parameters.keys()
    assert DEFAULTS.keys() <= set(re.findall(r"(?m)^\| `(\w+)`", page.read_text()))


def test_each_flag_of_the_server_is_an_option_or_is_only_for_the_server():
    flags = {flag.name for flag in FLAGS if not flag.name.startswith("tls-")}

    assert set(SERVER_FLAGS.split()) == flags - {name.replace("_", "-") for name in DEFAULTS}


@pytest.mark.parametrize("interface", ["replicate", "connect"])
@pytest.mark.parametrize("name", VALUE_TYPES)
def test_a_value_of_the_wrong_type_is_named(interface, name):
    with pytest.raises(InvalidSettings, match=f"^{name}=1.5: it must be"):
        INTERFACES[interface](address=ADDRESS, **{name: 1.5})


@pytest.mark.parametrize("interface", ["replicate", "connect"])
@pytest.mark.parametrize(
    "options, message",
    [
        ({"secret_file": ""}, "must be the path of a file"),
        ({"secret_file": "absent"}, "^secret_file=/.*absent: No such file"),
        ({"secret_file": os.devnull}, "must have the secret"),
        ({"secret_file": "secrets", "secret": "text"}, "not both"),
    ],
)
def test_an_unclear_secret_starts_no_node(interface, options, message):
    with pytest.raises(InvalidSettings, match=message):
        INTERFACES[interface](address=ADDRESS, **options)


def test_the_database_takes_an_empty_secret_for_the_same_settings_as_none():
    empty, absent = (NodeSettings.of("d", address=ADDRESS, secret=text) for text in ("", None))

    assert (absent, absent.user_key()) == (empty, empty.user_key())


@pytest.mark.parametrize(
    "flags, message",
    [
        ("--priority=high", "--priority 'high': it must be a whole number"),
        ("--peers=name=x", "--peers 'name=x': it must be"),
        ("--archive-keep=1", "--archive-keep '1' is not a duration"),
        ("--tls-cert=x --tls-key=x --tls-ca=x", " --tls-cert x: No such file"),
    ],
)
def test_the_command_names_its_flags_and_leaves_values_alone(flags, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        command.main(["d", f"--address={ADDRESS}", *flags.split()])

    assert message in capsys.readouterr().err


def test_an_error_of_certificates_names_the_argument():
    with pytest.raises(TlsUnusable, match=r"^certificate=absent: No such file"):
        Tls(TlsFiles(certificate="absent", key="k", authority="a"))


def through_only_a_url(**options):
    sqlalchemy.create_engine(f"sqlite+leto:///d?peers={ADDRESS}&{urlencode(options)}").connect()


@pytest.mark.extended
@pytest.mark.parametrize("start", [INTERFACES["replicate"], through_django, through_only_a_url])
def test_tls_may_name_the_folder_of_the_certificates(start):
    certs.create_certificates(Path("c"), [])

    with pytest.raises(Planned) as planned:
        start(address=ADDRESS, tls="c")

    assert files_in(Path("c").absolute()) == planned.value.args[0].services.tls.files


@pytest.mark.parametrize("interface", ["replicate", "connect"])
@pytest.mark.parametrize(
    "tls, cause",
    [
        ("", "it must be"),
        (False, "it must be"),
        ("c\0", "it must be"),
        ("absent", "absent/node.crt: No such file"),
        ("c/node.crt", "Not a directory"),
        (Path("c"), "c/node.key is not the key of"),
    ],
)
def test_a_wrong_folder_of_certificates_starts_no_node(interface, tls, cause):
    certs.create_certificates(Path("c"), [])
    Path("c/client.key").replace("c/node.key")

    with pytest.raises(InvalidSettings, match=f"^tls=.*{cause}"):
        INTERFACES[interface](address=ADDRESS, tls=tls)


def test_a_folder_and_its_loaded_certificates_are_the_same_settings():
    certs.create_certificates(Path("c"), [])

    folder, loaded = (NodeSettings.of("d", tls=tls) for tls in ("c", Tls(files_in(Path("c")))))

    assert loaded.user_key() == folder.user_key()


def test_certificates_in_use_are_copied_and_pickled_without_their_key():
    certs.create_certificates(Path("c"), [])
    tls = Tls(files_in(Path("c"), is_optional=True))
    tls.on_reload.append(lambda: pytest.fail("a copy has notified the original's node"))

    pickled = pickle.dumps(tls)

    assert not any(line in pickled for line in Path("c/node.key").read_bytes().splitlines())
    for other in (copy.copy(tls), copy.deepcopy(tls), pickle.loads(pickled)):
        assert (tls.files, tls.expires_at_ms) == (other.files, other.expires_at_ms)


def test_the_command_reads_a_pipe_once_and_lets_a_missing_file_appear_later():
    reader, writer = os.pipe()
    os.write(writer, b"piped\n")
    os.close(writer)

    with os.fdopen(reader), pytest.raises(Planned) as planned:
        command.main(
            ["d", f"--address={ADDRESS}", f"--peers={ADDRESS}", f"--secret-file=/dev/fd/{reader}"]
        )

    assert ("piped",) == planned.value.args[0].settings.secrets
    assert 1 == command.main(["d", "--secret-file=absent"])


def test_the_database_keeps_a_zero_for_any_type_that_accepts_it(tmp_path, monkeypatch):
    size = ValueType("BYTES", "a size", lambda value: type(value) is int, int)
    monkeypatch.setitem(VALUE_TYPES, "priority", size)

    settings = NodeSettings.of(tmp_path, priority=0, http=0)

    assert (0, None) == (settings.priority, settings.http)
