"""The variants of the RDB format that Leto can write.

Redis and Valkey have extended the format separately since Redis 7.2, and neither can load the
other's additions. The variants differ only in streams and in hashes whose fields expire.
"""

import enum


class RdbDialect(enum.Enum):
    """The servers for which RDB data is written.

    Attributes:
        REDIS: Redis, without any loss. Each value uses the oldest encoding that can hold it.
        REDIS_8_8: Redis 8.8 and newer. Like `REDIS`, but with the short back lengths that these
            servers expect in listpacks (see `leto.kv.rdb.packed`).
        REDIS_7: Redis 7. Streams lose their idempotent ids, and entries that XNACK has released
            belong to a consumer with an empty name.
        VALKEY: Valkey 9. Streams lose the same as for Redis 7, and have short back lengths.
    """

    REDIS = "redis"
    REDIS_8_8 = "redis-8.8"
    REDIS_7 = "redis-7"
    VALKEY = "valkey"
