"""Addresses as people write them."""

import pytest

from leto.server.addresses import Address, parse_address, parse_partial_address


@pytest.mark.parametrize(
    "text,host,port",
    [
        ("127.0.0.1:5379", "127.0.0.1", 5379),
        (":5379", "", 5379),
        ("[::1]:5379", "::1", 5379),
        ("db-1.example.org:0", "db-1.example.org", 0),
    ],
)
def test_address_is_taken_apart_and_put_together(text, host, port):
    address = parse_address(text)

    assert Address(host, port) == address
    assert text == str(address)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "5379",
        "host",
        "host:",
        "host:x",
        "host:65536",
        "host:123456",
        "::1:5379",
        "a b:1",
        "x" * 254 + ":1",
    ],
)
def test_what_is_no_address_is_none(text):
    assert parse_address(text) is None


@pytest.mark.parametrize("host", ["", "*", "0.0.0.0", "::"])
def test_a_host_that_means_every_interface_names_none(host):
    assert not Address(host, 1).has_specific_host


@pytest.mark.parametrize(
    "host", ["localhost", "127.0.0.1", "127.3.2.1", "::1", "0:0::1", "::ffff:127.0.0.1"]
)
def test_loopback_is_this_machine(host):
    assert Address(host, 1).is_loopback


@pytest.mark.parametrize("host", ["", "10.0.0.1", "::ffff:10.0.0.1", "127.example.org"])
def test_other_hosts_are_not_loopback(host):
    assert not Address(host, 1).is_loopback


@pytest.mark.parametrize(
    "text,whole",
    [
        ("6379", ":6379"),
        ("db", "db:15379"),
        ("db:1", "db:1"),
        ("10.0.0.1", "10.0.0.1:15379"),
        ("fd77::1", "[fd77::1]:15379"),
        ("[fd77::1]", "[fd77::1]:15379"),
        ("[fd77::1]:1", "[fd77::1]:1"),
        ("fd77::1:15379", "[fd77::1]:15379"),  # too long for a group
        ("fd77::1:5379", "[fd77::1:5379]:15379"),
        ("fe80::2%eth0", "[fe80::2%eth0]:15379"),
        ("a:b:c", "None"),
        ("", "None"),
    ],
)
def test_what_a_person_leaves_out_is_completed(text, whole):
    assert whole == str(parse_partial_address(text, 15379))
