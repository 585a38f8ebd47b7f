"""`leto serve` with wrong arguments. `tests/examples/test_connect_guide.py` runs it."""

import sys

import pytest

from leto_adapters.commands import serve

SHOP = "leto_adapters.replicated:Counter"


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["shop.py"], "it must be MODULE:CLASS"),
        (["no_such_shop:Shop"], "there is no module no_such_shop"),
        (["json:Shop"], "the module json has no Shop"),
        (["leto_adapters.replicated.sqlite:Sqlite"], "must be a subclass of Machine"),
        (["sys:version"], "must be a subclass of Machine"),
        ([SHOP, "--priority", "high"], "--priority high: it must be a whole number"),
        ([SHOP, "--repair", "perhaps"], "--repair perhaps: it must be yes or no"),
        ([SHOP, "--tls-ca", "ca.crt"], "are needed together"),
        ([SHOP, "--address", "10.0.0.1:7001"], "--secret-file or LETO_SECRET"),
        ([SHOP, "--address", "10.0.0.1:7001", "--secret-optional", "yes"], "needs --join"),
    ],
)
def test_a_wrong_argument_is_explained(arguments, message, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.delenv("LETO_SECRET", raising=False)
    machine, *flags = arguments

    with pytest.raises(SystemExit, match="2"):
        serve.main([machine, str(tmp_path / "data"), "--address", "127.0.0.1:7001", *flags])

    assert message in capsys.readouterr().err
    assert [] == list(tmp_path.iterdir())
