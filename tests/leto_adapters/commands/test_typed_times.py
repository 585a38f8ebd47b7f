"""The times that `--before` accepts, and those that it rejects."""

from argparse import ArgumentTypeError

import pytest

from leto_adapters.commands.typed_times import parse_time

AT_1303_MS = 1_769_864_580_000  # 2026-01-31T13:03Z


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-31T14:03+01:00",
        "2026-01-31 08:03:00-05",
        "2026-01-31t13:03:00z",
        "2026-01-31 13:03:00 UTC",
        "Sat 2026-01-31 13:03:00 UTC",
        " 2026-01-31 14:03:00 +0100 ",
        "2026-01-31T130300.000Z",
        "2026-01-31T1303Z",
        "20260131T130300,0Z",
        "1769864580",
        "@1769864580",
        "1769864580.000999",
        "1769864580000",
    ],
)
def test_common_forms_are_accepted(text):
    assert AT_1303_MS == parse_time(text)


def test_an_hour_may_be_followed_by_a_western_zone():
    assert parse_time("2026-12-20T19:00Z") == parse_time("2026-12-20T14-05:00")


@pytest.mark.parametrize(
    "text, reason",
    [
        ("2026-01-31_14-03", "ambiguous"),
        ("2026-01-31T14-03-00Z", "ambiguous"),
        ("20260131-14-03", "ambiguous"),
        ("2026-01-31T14.03+01:00", "ambiguous"),
        ("2026-01-31T14:03.5Z", "ambiguous"),
        ("2026-01-31 14:03", "no time zone"),
        ("20260131", "no time zone"),
        ("2026-01-31 14:03:00 CET", "not a valid time"),
        ("48213", "not a valid time"),
        ("", "not a valid time"),
    ],
)
def test_other_forms_are_rejected(text, reason):
    with pytest.raises(ArgumentTypeError, match=reason):
        parse_time(text)
