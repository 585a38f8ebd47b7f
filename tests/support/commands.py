"""Calls to the commands of a replicated object, without a cluster."""

from leto.replicated import Machine, command


class _Script:
    function = staticmethod(lambda _machine: None)


class Scripted(Machine):
    """A machine with one command, which does what `run` tells it to."""

    @command
    def run_script(self) -> None:
        _Script.function(self)


def call(node, name, *arguments):
    """Apply a command to a `BytesAdapter`, and return its result or raise its exception."""
    body = node.commands.build_call(name, arguments, {}).body
    return node.commands.decode_result(name, node.apply(body))


def run(node, function):
    """Call `function` with a `Scripted` machine, inside a command."""
    _Script.function = staticmethod(function)
    call(node, "run_script")
