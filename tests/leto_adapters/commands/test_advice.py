"""Advice gets the flags with which the operator has reached the cluster."""

import pytest

from leto_adapters.commands import subcommand
from leto_adapters.commands.advice import ClientFlags

LOGIN = "--password-file 'my password' --tls"
FLAGS = f"--address 10.0.0.1:5379 {LOGIN}"


def flags_of(*arguments):
    parser = subcommand.Parser("status")
    subcommand.add_client_flags(parser)
    return ClientFlags(parser.parse_args(arguments))


@pytest.mark.parametrize(
    "advice, expected",
    [
        ("run leto remove a.b, and start it", f"run leto remove a.b {FLAGS}, and start it"),
        ("run leto remove $(a);b\nnext", f"run leto remove '$(a);b' {FLAGS}\nnext"),
        ("run leto recover, which", f"run leto recover {FLAGS}, which"),
        ("run leto send RAFT FOUND", f"run leto send {FLAGS} RAFT FOUND"),
        ("run leto send --address b:1 RAFT", f"run leto send --address b:1 {LOGIN} RAFT"),
        ("run leto backup --address b:1 --local", f"run leto backup --address b:1 {LOGIN} --local"),
        ("or run leto upgrade. After", f"or run leto upgrade {FLAGS}. After"),
        ("run leto recover --set-aside DIR", "run leto recover --set-aside DIR"),
    ],
)
def test_each_command_that_connects_gets_the_flags(advice, expected):
    flags = flags_of("-a", "10.0.0.1", "--tls", "--password-file", "my password")

    assert expected == flags.add_to_commands_in(advice)


def test_advice_stays_as_it_is_without_flags():
    advice = "run leto remove id2, or run leto recover."

    assert advice == flags_of().add_to_commands_in(advice)
