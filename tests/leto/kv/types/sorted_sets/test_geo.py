from leto.kv import KeyValueMachine


def test_a_search_goes_on_beyond_the_180th_meridian():
    machine = KeyValueMachine()
    machine.apply((b"GEOADD", b"k", b"180", b"0", b"a", b"-179", b"0", b"b", b"0", b"0", b"c"), 0)

    for longitude in (b"-180", b"179.5"):
        area = (b"FROMLONLAT", longitude, b"0", b"BYRADIUS", b"200", b"km", b"ASC")
        assert (b"a", b"b") == machine.read((b"GEOSEARCH", b"k", *area), 0)


def test_coordinates_end_without_zeros():
    machine = KeyValueMachine()
    machine.apply(tuple(b"GEOADD k 0.5 0.25 a".split()), 0)

    ((longitude, latitude),) = machine.read((b"GEOPOS", b"k", b"a"), 0)

    assert [b"0.49999862909317017", b"0.2500008153061799"] == [longitude.text, latitude.text]


def test_a_score_that_is_no_position_has_the_place_that_redis_gives_it():
    machine = KeyValueMachine()
    machine.apply(tuple(b"ZADD k inf a -inf b -5 c 9223372036854775807 d".split()), 0)

    replies = machine.apply(tuple(b"GEOHASH k a b c d".split()), 0)

    assert (b"00bh0hbj200", b"00bh0hbj200", b"bp05b5048p0") == replies[:1] * 2 + replies[2:3]
