"""The loads for etcd count only requests that have worked, and only with a recent etcd."""

import pytest

from benchmarks.support import etcd_grpc
from benchmarks.support.etcd import three_etcd_nodes
from benchmarks.support.processes import Failure

VALUE = b"v" * 64


@pytest.mark.parametrize(
    "programs, reason",
    [
        ({"etcd": "3.5.16"}, "apt-get install nghttp2-client"),
        ({"h2load": "1.52"}, "apt-get install etcd-server"),
        ({"etcd": "3.4.16", "h2load": "1.52"}, "it is version 3.4"),
        ({"etcd": "3.10.0", "h2load": "1.52"}, ""),
    ],
)
def test_the_report_says_why_etcd_is_left_out(tmp_path, monkeypatch, programs, reason):
    for name, version in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\necho {name} Version: {version}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    missing = etcd_grpc.describe_missing()

    assert reason in missing
    assert bool(reason) == bool(missing)


@pytest.mark.thorough
def test_a_load_fails_unless_its_requests_have_worked(tmp_path):
    if missing := etcd_grpc.describe_missing():
        pytest.skip(missing)
    with three_etcd_nodes(tmp_path) as nodes:
        client = etcd_grpc.Client(nodes[0], tmp_path, connections=2, requests=10, timeout_s=60)

        with pytest.raises(Failure, match="0 of 10 writes"):
            client.put(b"", VALUE)  # etcd rejects an empty key
        with pytest.raises(Failure, match="answered 10 reads"):
            client.get(b"key", VALUE)
        assert 10 == len(client.put(b"key", VALUE).latencies_ms)
        assert 10 == len(client.get(b"key", VALUE).latencies_ms)
