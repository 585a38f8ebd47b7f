"""Which certificates a node trusts if `-tls-ca` has an intermediate CA."""

import ssl
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from leto.server.world import Port
from leto_adapters.cluster_client.connection import tls_context
from leto_adapters.network.certificates import AuthClients, Tls, TlsFiles, TlsUnusable

# The signer of each certificate. "ours" is the cluster's CA, and "sibling" that of another team.
CA_SIGNERS = {"root": "root", "ours": "root", "sibling": "root", "unrelated": "unrelated"}
NODE_SIGNERS = {f"node of {ca}": ca for ca in CA_SIGNERS}
ROOT_DAYS, OTHER_DAYS = 10, 90


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with each key, and each certificate followed by its chain."""
    folder, now, keys = tmp_path_factory.mktemp("company"), datetime.now(UTC), {}
    for name, signer in (CA_SIGNERS | NODE_SIGNERS).items():
        keys[name] = key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
            .issuer_name(x509.Name.from_rfc4514_string(f"CN={signer}"))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(hours=1))
            .not_valid_after(now + timedelta(ROOT_DAYS if name == "root" else OTHER_DAYS, hours=1))
            .add_extension(x509.BasicConstraints(name in CA_SIGNERS, None), critical=True)
            .sign(keys[signer], hashes.SHA256())
            .public_bytes(Encoding.PEM)
        )
        chain = b"" if name == signer else (folder / f"{signer}.chain").read_bytes()
        (folder / f"{name}.crt").write_bytes(certificate)
        (folder / f"{name}.chain").write_bytes(certificate + chain)
        (folder / f"{name}.key").write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        )
    return folder


def load(folder, node, authorities, suffix="chain"):
    authority = folder / "+".join(authorities)
    authority.write_text("".join((folder / f"{ca}.crt").read_text() for ca in authorities))
    return Tls(
        TlsFiles(
            certificate=folder / f"{node}.{suffix}",
            key=folder / f"{node}.key",
            authority=authority,
            auth_clients=AuthClients.YES,
        )
    )


def can_connect(dial_context, accept_context):
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dial_context.wrap_bio(to_client, to_server)
    server = accept_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client, server):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError:
            return False
    return server.getpeercert() is not None


@pytest.mark.parametrize("suffix", ["crt", "chain"])
@pytest.mark.parametrize("authorities", [["ours"], ["ours", "unrelated"], ["unrelated", "ours"]])
def test_a_node_trusts_only_what_the_cas_in_its_file_have_signed(folder, authorities, suffix):
    node = load(folder, "node of ours", authorities, suffix)

    for name, signer in NODE_SIGNERS.items():
        other = load(folder, name, ["root", "unrelated"])  # it trusts everybody
        verdicts = [
            can_connect(node.dial_context, other.accept_context(Port.PEER)),
            can_connect(other.dial_context, node.accept_context(Port.PEER)),
            can_connect(other.dial_context, node.accept_context(Port.CLIENT)),
        ]
        assert [signer in authorities] * 3 == verdicts, name


@pytest.mark.parametrize("ca, is_trusted", [("ours", True), ("sibling", False)])
def test_letos_commands_trust_the_same_file(folder, ca, is_trusted):
    files = [folder / name for name in ("ours.crt", "node of ours.crt", "node of ours.key")]
    context, node = tls_context(*files), load(folder, f"node of {ca}", ["root"])
    context.check_hostname = False

    assert is_trusted == can_connect(context, node.accept_context(Port.CLIENT))


def test_a_node_does_not_start_with_a_certificate_from_a_sibling_ca(folder):
    with pytest.raises(TlsUnusable, match="it must be signed by"):
        load(folder, "node of sibling", ["ours"])


@pytest.mark.parametrize(
    "authorities, days_left", [(["ours", "root"], ROOT_DAYS), (["ours"], OTHER_DAYS)]
)
def test_the_expiry_of_a_root_counts_if_it_is_in_the_file(folder, authorities, days_left):
    assert days_left == load(folder, "node of ours", authorities).days_left


@pytest.mark.extended
@pytest.mark.xfail(
    reason="a node does not start if -tls-ca has its intermediate CA, and a new root with the same"
    " name as that CA's own root; give it an intermediate CA of the new root instead of that root",
    raises=TlsUnusable,
)
def test_an_unrelated_root_may_have_the_name_of_the_missing_one(folder):
    old_root = x509.load_pem_x509_certificate((folder / "root.crt").read_bytes())
    key = ec.generate_private_key(ec.SECP256R1())
    validity = old_root.not_valid_before_utc, old_root.not_valid_after_utc
    new_root = (
        x509.CertificateBuilder(old_root.subject, old_root.subject, key.public_key(), 1, *validity)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    (folder / "new root.crt").write_bytes(new_root.public_bytes(Encoding.PEM))

    assert OTHER_DAYS == load(folder, "node of ours", ["ours", "new root"]).days_left
