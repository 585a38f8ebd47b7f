import pytest

from leto.kv import errors
from leto.kv.commands.options import read_options
from leto.kv.errors import call_or_error_reply


def words(text):
    return tuple(text.encode().split())


def test_options_have_their_numbers_and_texts():
    options = read_options(words("SORT a LIMIT 1 2 desc GET x GET y BY z ASC"))

    assert (1, 2) == (options.get_int("LIMIT", 0), options.get_int("count", 0))
    assert [b"x", b"y"] == options.get_all("GET")
    assert ["LIMIT", "GET", "BY", "ASC"] == list(options)


@pytest.mark.parametrize(
    "request_",
    [
        "LMPOP 1 a RIGHT LEFT",  # said in its place already
        "LMPOP 1 a LEFT COUNT",
        "LPOS a b NOSUCH 1",
        "RESTORE a 0 x IDLETIME 1 FREQ 1",  # one of the two
        "SORT_RO a STORE b",
    ],
)
def test_what_the_syntax_does_not_have_is_an_error(request_):
    assert errors.SYNTAX == call_or_error_reply(read_options, words(request_))


def test_the_first_mistake_is_told():
    assert errors.NOT_AN_INTEGER == call_or_error_reply(
        read_options, words("LPOS a b RANK x NOSUCH")
    )
