"""`docs/reference/leto-sim.md` has every subcommand, and only options that exist."""

import re
from argparse import ArgumentParser

from leto_sim.command_line import COMMANDS, load_command
from tests.support.pages import DOCS

PAGE = (DOCS / "reference" / "leto-sim.md").read_text()


def first_column(table):
    return " ".join(re.findall(r"(?m)^\| (`.+?) \|", table))


def test_the_page_has_every_subcommand():
    named = re.findall(r"`(\w+)`", first_column(PAGE.partition("\n## ")[0]))

    assert sorted(COMMANDS) == sorted(named)


def test_run_has_each_option_that_determines_a_run():
    parser = ArgumentParser()
    load_command("run").add_flags(parser)
    options = re.findall(r"--\w+", first_column(PAGE.partition("\n## ")[2]))

    assert options
    assert [] == [option for option in options if option not in parser.format_usage()]
