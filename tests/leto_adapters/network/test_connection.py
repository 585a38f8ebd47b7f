"""The size of the reads from a client's socket."""

from unittest import mock

import pytest

from leto_adapters.network.connection import READ_BYTES_MAX, Connection, ReadLimiter

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    "client_count, sizes_kib",
    [
        (1, [256, 256]),
        (256, [64, 128, 256, 256]),  # the clients share 16 MiB
        (10_000, [16, 32, 64, 128, 256, 256]),
    ],
)
async def test_with_many_clients_reads_start_small_and_grow(client_count, sizes_kib):
    connection = Connection(1, mock.Mock(), mock.Mock(), keepalive_s=0, is_client=True)
    connection.transport, protocol = mock.Mock(), mock.Mock()
    buffer = memoryview(bytearray(READ_BYTES_MAX))
    limiter = ReadLimiter(protocol, connection, buffer, range(client_count))

    for _ in sizes_kib:
        limiter.buffer_updated(len(limiter.get_buffer(-1)))

    assert sizes_kib == [len(call.args[0]) >> 10 for call in protocol.data_received.mock_calls]
