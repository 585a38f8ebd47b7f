"""Files of secrets and passwords are UTF-8, and any other encoding is named as the cause."""

import pytest

from leto_adapters.startup.option_values import FileMissing, read_secret


def read(tmp_path, content):
    (tmp_path / "secret").write_bytes(content)
    return read_secret({"secret": f"file:{tmp_path / 'secret'}"}, "secret")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_is_no_part_of_the_secret(tmp_path, encoding):
    assert "clé" == read(tmp_path, "clé\r\n".encode(encoding))


@pytest.mark.parametrize(
    "text, encoding", [("clé\n", "latin-1"), ("key\n", "utf-16"), ("key\n", "utf-16-le")]
)
def test_another_encoding_is_rejected(tmp_path, text, encoding):
    with pytest.raises(FileMissing, match="it is not UTF-8"):
        read(tmp_path, text.encode(encoding))
