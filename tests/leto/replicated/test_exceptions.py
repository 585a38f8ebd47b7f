"""What a command raises reaches its caller with its class, its text and its attributes."""

import json
from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus

import attrs
import pytest
from django.core.exceptions import ValidationError
from django.utils.functional import lazystr

from leto.replicated import decode_response
from leto.replicated.converters import DEFAULT_ENCODING_LEVEL, FIRST_OBJECT_LEVEL
from leto.replicated.exceptions import encode_exception


class OutOfStock(Exception):
    def __init__(self, item, left):
        super().__init__(f"only {left} of {item} left")
        self.left = left


class TooMany(Exception):
    def __init__(self, count):
        super().__init__(f"{count} are too many")


class HTTPError(Exception):  # as Starlette's
    def __init__(self, status_code, detail=None, headers=None):
        self.status_code = status_code
        self.detail = detail or HTTPStatus(status_code).phrase
        self.headers = headers

    def __str__(self):
        return f"{self.status_code}: {self.detail}"


class Slotted(Exception):
    __slots__ = ("__secret", "price")

    def __init__(self, price):
        self.price, self.__secret = price, b"\xff"

    def __eq__(self, other):
        return (self.price, self.__secret) == (other.price, other.__secret)

    __hash__ = None


@attrs.frozen
class Missing(Exception):
    item: str
    price: Decimal


@dataclass
class Late(Exception):
    item: str


class NoFile(OSError):
    def __init__(self, path):
        super().__init__(2, "no such file", path)


class Local:
    class Inner(KeyError):
        pass


def fails(kind, *arguments, **named):
    def fail():
        raise kind(*arguments, **named)

    return fail


def in_a_function():
    class Here(Exception):
        def __init__(self, one, two):
            self.both = one, two

    raise Here(1, "a")


def noted():
    error = ValueError(1, "a")
    error.add_note("look there")
    raise error


FAILURES = [
    fails(OutOfStock, "tea", 2),
    fails(TooMany, 7),
    fails(HTTPError, status_code=409, headers={"a": "b"}),
    fails(Slotted, Decimal("1.5")),
    fails(Missing, "tea", Decimal("1.5")),
    fails(Late, "tea"),
    fails(NoFile, "there"),
    fails(Local.Inner, (1, "a")),
    fails(ValidationError, "bad %(x)s", code="c", params={"x": 1}),
    fails(ValidationError, {"name": ["bad"]}),
    lambda: json.loads("{"),
    lambda: open("/does/not/exist"),  # noqa: SIM115, PTH123
    b"\xff".decode,
    lambda: compile("1+", "a", "eval"),
    in_a_function,
    noted,
]


def arrived(error, level):
    try:
        decode_response(encode_exception(error, level))
    except Exception as again:  # noqa: BLE001 - whatever it is
        return again


@pytest.mark.parametrize("fail", FAILURES)
def test_an_exception_arrives_as_it_was_raised(fail):
    with pytest.raises(Exception) as raised:  # noqa: PT011 - whatever it is
        fail()
    error = raised.value

    again = arrived(error, DEFAULT_ENCODING_LEVEL)

    assert type(error) is type(again)
    assert (str(error), error.args) == (str(again), again.args)
    assert repr(vars(error)) == repr(vars(again))
    for name in ("errno", "filename", "start", "price"):
        assert getattr(error, name, None) == getattr(again, name, None)


def test_what_cannot_be_replicated_is_named_by_a_note():
    error = TooMany(7)
    error.connection = object()
    error.code = 5

    again = arrived(error, DEFAULT_ENCODING_LEVEL)

    assert ("7 are too many", 5) == (str(again), again.code)
    assert ["its attribute 'connection' could not be replicated"] == again.__notes__


def test_a_lazy_text_arrives_as_a_text():  # as Django's gettext_lazy makes them
    error = ValidationError(lazystr("%(what)s is bad"), params={"what": lazystr("tea")})

    again = arrived(error, DEFAULT_ENCODING_LEVEL)

    assert ValidationError is type(again)
    assert ["tea is bad"] == again.messages


def test_an_exception_keeps_its_class_if_its_text_needs_what_cannot_be_replicated():
    error = HTTPError(409, detail=range(3).__iter__())

    again = arrived(error, DEFAULT_ENCODING_LEVEL)

    assert (HTTPError, 409) == (type(again), again.status_code)
    assert f"its text was: {error}" in again.__notes__


def test_earlier_releases_can_read_it():
    answer = encode_exception(UnicodeDecodeError("utf-8", b"\xff", 0, 1, "why"), FIRST_OBJECT_LEVEL)

    assert {"raised", "module", "arguments", "text"} == json.loads(answer).keys()


def test_an_answer_of_an_earlier_release_has_its_class_and_text():
    answer = {
        "raised": "TooMany",
        "module": __name__,
        "arguments": ["7 are too many"],
        "text": "7 are too many",
    }

    with pytest.raises(TooMany, match=r"^7 are too many$"):
        decode_response(json.dumps(answer).encode())


def test_an_unknown_class_is_told_as_text():
    answer = {"raised": "Gone", "module": "nowhere", "arguments": [1], "text": "why"}

    with pytest.raises(RuntimeError, match="Gone: why"):
        decode_response(json.dumps(answer).encode())
