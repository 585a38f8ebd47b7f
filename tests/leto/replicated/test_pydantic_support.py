"""pydantic's models as arguments and fields, and its `ValidationError` as a command's exception."""

import datetime as dt
from typing import Annotated

import pytest
from pydantic import (
    AfterValidator,
    AliasPath,
    BaseModel,
    Field,
    HttpUrl,
    SecretStr,
    ValidationError,
    computed_field,
)
from pydantic_core import PydanticCustomError

from leto.control_commands import level_command
from leto.levels import PYDANTIC_LEVEL, TAGGED_VALUES_LEVEL
from leto.replicated import Machine, NotPlain, command
from leto.replicated.values import codec_of
from leto.server.program.replicated_machine import ReplicatedMachine


class Person(BaseModel, frozen=True):
    first_name: str = Field(alias="firstName")
    city: str = Field("", validation_alias=AliasPath("address", 0), serialization_alias="town")


class Meeting(BaseModel, frozen=True, extra="forbid", strict=True):
    at: dt.datetime
    host: Person
    link: HttpUrl | None = None

    @computed_field
    def year(self) -> int:
        return self.at.year


def reject(text):
    if text == "custom":
        raise PydanticCustomError("taken", "{name} is taken", {"name": text})
    raise ValueError(text)


class Form(BaseModel, frozen=True):
    age: int = Field(0, ge=0)
    names: tuple[Annotated[str, AfterValidator(reject)], ...] = ()


class Login(BaseModel, frozen=True):
    password: SecretStr


class Hidden(BaseModel, frozen=True):
    note: str = Field("", exclude=True)


class Office(Machine):
    boss: Person = Person(firstName="Ann")

    @command
    def promote(self, name: str) -> Person:
        self.boss = Person(firstName=name)
        return self.boss

    @command
    def fill_in(self) -> None:
        Form(age=-1, names=("plain", "custom", b"\xff"))


def started(level):
    office = ReplicatedMachine(Office())
    initial_request = office.initial_request()
    office.begin(level_command(level), 1_000)
    office.begin(initial_request, 1_000)
    return office


def call(office, name, *arguments):
    body = office.commands.build_call(name, arguments, {}).body
    return office.commands.decode_result(name, office.commands.perform(body))


def test_aliases_computed_fields_and_strict_models_arrive_unchanged():
    host = Person(firstName="Bo", address=["Oslo"])
    meeting = Meeting(
        at=dt.datetime(2027, 1, 1, tzinfo=dt.UTC), host=host, link=HttpUrl("https://example.org/")
    )

    assert meeting == codec_of(Meeting | None).normalize(meeting)
    assert "Bo" == call(started(PYDANTIC_LEVEL), "promote", "Bo").first_name


def test_an_older_entry_still_cannot_store_a_model_with_an_alias():
    office = started(TAGGED_VALUES_LEVEL)

    with pytest.raises(NotPlain):
        call(office, "promote", "Bo")

    assert "Ann" == office.machine.boss.first_name


def test_a_validation_error_arrives_with_its_details():
    with pytest.raises(ValidationError) as original:
        Office.fill_in.function(None)
    with pytest.raises(ValidationError) as arrived:
        call(started(PYDANTIC_LEVEL), "fill_in")

    assert str(original.value) == str(arrived.value)
    assert repr(original.value.errors()) == repr(arrived.value.errors())


@pytest.mark.parametrize(
    "value, reason",
    [
        (Login(password="secret"), "in Login.password, pydantic hides a SecretStr"),
        (Hidden(note="x"), "the model must serialize all fields"),
        (Form().model_copy(update={"age": -1}), "greater than or equal to 0"),
    ],
)
def test_the_reason_for_a_rejection_is_true(value, reason):
    for annotation in (type(value), type(value) | None):
        with pytest.raises(NotPlain, match=reason) as rejection:
            codec_of(annotation).encode(value)

        assert "is not of type" not in str(rejection.value)
