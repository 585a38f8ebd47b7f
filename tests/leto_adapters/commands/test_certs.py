"""`leto certs`: what a renewal keeps, and what the command says about it."""

import shlex

import pytest
from cryptography import x509

from leto_adapters.commands import certs

LOCAL_NAMES = ["localhost", "127.0.0.1", "::1"]


@pytest.fixture
def run_certs(tmp_path, capsys):
    def run(*names):
        assert 0 == certs.main([str(tmp_path), *names])
        return "".join(capsys.readouterr())

    return run


def names_in(directory):
    extensions = x509.load_pem_x509_certificate((directory / "node.crt").read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in names]


def test_a_renewal_keeps_the_old_names_and_prints_all(run_certs, tmp_path):
    run_certs("10.0.0.1", "cache.shop.example", "*.shop.example", "fd00::1")

    output = run_certs("10.0.0.1", "[fd00:0::1]", "10.0.0.4")

    names = ["10.0.0.1", "cache.shop.example", "*.shop.example", "fd00::1", "10.0.0.4"]
    assert LOCAL_NAMES + names == names_in(tmp_path)
    assert f"for these names: {', '.join(LOCAL_NAMES + names)}\n" in output


def test_the_output_tells_a_new_ca_from_a_renewal(run_certs):
    first, second = run_certs(), run_certs()

    assert "The CA is new" in first
    assert "The CA is unchanged" in second
    assert "need the new client.crt and client.key" in second


def test_a_name_is_dropped_by_deleting_the_certificate(run_certs, tmp_path):
    run_certs("10.0.0.1", "10.0.0.2")
    ca = (tmp_path / "ca.crt").read_bytes()
    (tmp_path / "node.crt").unlink()

    run_certs("10.0.0.1")

    assert [*LOCAL_NAMES, "10.0.0.1"] == names_in(tmp_path)
    assert ca == (tmp_path / "ca.crt").read_bytes()


def test_the_names_of_a_damaged_certificate_are_not_lost_in_silence(run_certs, tmp_path):
    run_certs("cache.shop.example")
    (tmp_path / "node.crt").write_text("")

    assert "node.crt is damaged, so its names are not kept" in run_certs()


def test_a_shell_understands_the_printed_flags(tmp_path, capsys):
    folder = tmp_path / "our $certificates"

    certs.main([str(folder)])

    lines = capsys.readouterr().out.splitlines()
    node, client = [shlex.split(line) for line in lines if line.startswith(" ")]
    assert [f"{folder}/{name}" for name in ("node.crt", "node.key", "ca.crt")] == node[1::2]
    assert ["redis-cli", "-p", "5379", "--tls", "--cacert", f"{folder}/ca.crt"] == client


def test_the_key_of_another_ca_replaces_no_certificate(run_certs, tmp_path, capsys):
    run_certs()
    certs.create_certificates(tmp_path / "other", [])
    (tmp_path / "other/ca.key").replace(tmp_path / "ca.key")
    certificate = (tmp_path / "node.crt").read_bytes()

    assert 1 == certs.main([str(tmp_path)])

    assert "is not the key of the first certificate in" in capsys.readouterr().err
    assert certificate == (tmp_path / "node.crt").read_bytes()
