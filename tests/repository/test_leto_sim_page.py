"""`docs/reference/leto-sim.md` has every subcommand with its options, in the words of `--help`."""

from argparse import SUPPRESS, ArgumentParser
from collections import Counter

from leto_sim.command_line import COMMANDS, load_command
from tests.support.pages import assert_generated

HEAD = ["| Option | Meaning |", "|---|---|"]


def options_of(name):
    """Each option as it is typed, with its help."""
    parser = ArgumentParser(name, add_help=False)
    load_command(name).add_flags(parser)
    for action in parser._actions:
        value = action.metavar or "|".join(action.choices or ())
        assert action.nargs == 0 or value, f"{action.dest} has no metavar"
        if action.help == SUPPRESS:
            continue
        yield " ".join(filter(None, (", ".join(action.option_strings), str(value)))), action.help


def table(options):
    return [*HEAD, *(f"| `{typed}` | {told} |" for typed, told in map(escaped, options))]


def escaped(option):
    return [text.replace("|", "\\|") for text in option]


def sections():
    options = {name: list(options_of(name)) for name in COMMANDS}
    counts = Counter(option for some in options.values() for option in some)
    shared = [option for option, count in counts.items() if count > 1]
    lines = ["## Shared options", "", *table(shared)]
    for name, purpose in COMMANDS.items():
        lines += ["", f"## `leto-sim {name}`", "", f"{purpose.capitalize()}."]
        if named := [f"`{option[0]}`" for option in options[name] if option in shared]:
            lines += [f"Shared options: {', '.join(named)}."]
        lines += ["", *table(option for option in options[name] if option not in shared)]
    return "\n".join(lines)


def test_the_page_has_every_subcommand_with_its_options(request):
    assert_generated(request, "reference/leto-sim.md", sections())
