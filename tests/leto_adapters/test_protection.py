"""Every kind of node needs a secret on a network, and an operator's commands can prove it."""

import pytest

from leto.resp import ErrorReply
from leto.server.settings import InvalidSettings
from leto_adapters.cluster_client.connection import Client, Credentials
from leto_adapters.commands import subcommand
from leto_adapters.database import connect
from leto_adapters.errors import Failed
from leto_adapters.replicated import Counter, replicate

ADDRESS = "10.0.0.1:7001"  # nothing is bound or dialled, because the settings are refused
REFUSAL = r"is on the network, but \S+ has no secret"


@pytest.mark.parametrize("secret", [None, ""])
def test_an_object_on_the_network_needs_a_secret(tmp_path, secret):
    with pytest.raises(InvalidSettings, match=REFUSAL):
        replicate(Counter(), name="a", directory=tmp_path, address=ADDRESS, secret=secret)


@pytest.mark.parametrize("secret", [None, ""])
def test_a_database_on_the_network_needs_a_secret(tmp_path, secret):
    with pytest.raises(InvalidSettings, match=REFUSAL):
        connect(tmp_path, address=ADDRESS, peers=ADDRESS, secret=secret)


@pytest.mark.parametrize(
    "settings, password, secret",
    [
        ('secret = "s"', "", "s"),
        ('secret = "s"\nrequirepass = "word"', "word", ""),
        ('secret = "file:missing"', "", ""),
    ],
)
def test_a_command_logs_in_with_the_secret_only_without_a_password(
    tmp_path, settings, password, secret
):
    (tmp_path / "settings.toml").write_text(settings)
    parser = subcommand.Parser("status")
    subcommand.add_client_flags(parser)

    options = parser.parse_args(["--config", str(tmp_path / "settings.toml")])
    credentials = subcommand.load_credentials(options)

    assert password == credentials.password
    assert secret == "".join(credentials.secrets if credentials.logs_in_with_secret else ())


def test_a_denied_command_says_how_to_give_it_the_secret(monkeypatch):
    monkeypatch.setattr(Client, "_connect", lambda _: None)
    monkeypatch.setattr(Client, "execute", lambda *_: ErrorReply("DENIED id1 has no password"))

    with pytest.raises(Failed, match="see --secret-file"):
        Client(ADDRESS, Credentials()).execute_checked("INFO")
