"""Tests of programs that use Redis."""

from redis.asyncio import Redis


async def lost_job(w, is_repaired):
    """The reply that contains the job never arrives."""

    async def work(url):
        r = Redis.from_url(url)
        if job := await (r.lindex("jobs", -1) if is_repaired else r.rpop("jobs")):
            await r.pipeline().sadd("done", job).lrem("jobs", 1, job).execute()

    await w.redis().lpush("jobs", "a")
    await w.start(work, w.url)
    await w.quiet()
    assert 1 == await w.redis().scard("done"), "harm"


async def eternal_lock(w, is_repaired):
    """The lock is taken, but never gets its expiry."""

    async def lock(url):
        r = Redis.from_url(url)
        if is_repaired:
            await r.set("lock", 1, nx=True, ex=600)
        elif await r.setnx("lock", 1):
            await r.expire("lock", 600)

    await w.start(lock, w.url)
    await w.quiet()
    assert await w.redis().ttl("lock") > 0, "harm"
