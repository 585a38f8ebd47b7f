"""The serialization of plain data."""

from leto.replicated import encoding


def test_a_python_without_the_encoder_in_c_writes_the_same_bytes(monkeypatch):
    values = [{"b": [1.5, float("inf"), None, True], "a": "é\n\ud800"}, [b"x", 10**30], "text"]
    expected = list(map(encoding.to_bytes, values))

    monkeypatch.setattr("json.encoder.c_make_encoder", None)
    monkeypatch.setattr(encoding, "_encode_json", encoding._make_encoder())

    assert expected == list(map(encoding.to_bytes, values))
