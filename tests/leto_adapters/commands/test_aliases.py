"""Subcommands of `leto` keep their names from earlier releases."""

import sys

import pytest

from leto_adapters import command_line


def test_leto_divide_runs_leto_split(monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["leto", "divide", "-h"])

    with pytest.raises(SystemExit):
        command_line.main()

    assert capsys.readouterr().out.startswith("usage: leto split")
