"""redis-py keeps what it has read, and learns when that has changed, expired fields included."""

import redis
from redis.cache import CacheConfig

from leto_adapters.processes import wait_until
from tests.support.real_nodes import start


def test_redis_py_caches_what_it_reads(new_node):
    node = new_node("caching")
    start(node)
    writer = redis.Redis(port=node.port)
    writer.set("key", "old")
    writer.hset("hash", mapping={"field": "1", "stays": "2"})

    with redis.Redis(port=node.port, protocol=3, cache_config=CacheConfig()) as reader:
        assert b"old" == reader.get("key")
        assert b"1" == reader.hget("hash", "field")
        assert 2 == reader.get_cache().size
        writer.set("key", "new")
        assert [1] == writer.hpexpire("hash", 50, "field")

        assert wait_until(lambda: reader.get("key") == b"new", timeout_s=60)
        assert wait_until(lambda: reader.hget("hash", "field") is None, timeout_s=60)
        assert b"2" == reader.hget("hash", "stays")
