"""When a backup is due, and which files expire."""

import attrs
import pytest

from leto.archive.catalog import BACKUP_INTERVAL_MS, ArchivedBackup, ArchivedLog, Catalog

WEEK_MS = 7 * BACKUP_INTERVAL_MS


def catalog(log_bytes=1):
    """Backups of the entries 10, 20 and 30 at the times 100, 200 and 300."""
    backups = [
        ArchivedBackup(file_name=f"b{index}", index=index, unix_ms=10 * index, size_bytes=1)
        for index in (10, 20, 30)
    ]
    logs = [
        ArchivedLog(file_name=f"l{index}", first_index=index, size_bytes=log_bytes)
        for index in (5, 15, 25, 31)
    ]
    return Catalog(tuple(backups), tuple(logs))


@pytest.mark.parametrize(
    "oldest_needed_ms, expired",
    [
        (100, []),
        (200, []),
        (201, ["b10", "l5"]),
        (WEEK_MS, ["b10", "b20", "l5", "l15", "l25"]),
    ],
)
def test_the_last_backup_before_the_retention_period_and_its_log_stay(oldest_needed_ms, expired):
    assert expired == catalog().expired_file_names(oldest_needed_ms, unix_ms=WEEK_MS)


def test_a_backup_is_due_at_first_after_a_gap_after_a_day_and_after_much_log():
    calm = {"gap_end_index": 30, "unix_ms": 400, "retention_ms": WEEK_MS}

    assert not catalog().is_backup_due(**calm)
    assert Catalog((), ()).is_backup_due(**calm)
    assert catalog().is_backup_due(**calm | {"gap_end_index": 31})
    assert catalog().is_backup_due(**calm | {"unix_ms": 300 + BACKUP_INTERVAL_MS})
    assert catalog().is_backup_due(**calm | {"retention_ms": 100})
    assert catalog(log_bytes=1 << 30).is_backup_due(**calm)


def test_a_damaged_backup_does_not_make_the_one_before_it_expire():
    assert ["b10", "l5"] == catalog().expired_file_names(
        WEEK_MS, damaged_names={"b30"}, unix_ms=WEEK_MS
    )


@pytest.mark.parametrize(
    "oldest_needed_ms, backup_bytes, names",
    [(501, 30, ["old", "new"]), (500, 30, []), (501, 31, [])],
)
def test_the_log_gives_way_to_a_backup_only_if_it_is_old_and_the_backup_then_fits(
    oldest_needed_ms, backup_bytes, names
):
    backup = ArchivedBackup(file_name="b", index=1, unix_ms=1, size_bytes=backup_bytes)
    logs = (
        ArchivedLog(file_name="old", first_index=2, size_bytes=10, modified_ms=100),
        ArchivedLog(file_name="new", first_index=9, size_bytes=10, modified_ms=500),
    )

    assert names == Catalog((backup,), logs).logs_to_replace_by_backup(oldest_needed_ms, 10)


def with_times(*times):
    backups = zip(catalog().backups, times, strict=True)
    return Catalog(tuple(attrs.evolve(each, unix_ms=ms) for each, ms in backups), catalog().logs)


def test_a_backup_with_a_wrong_time_neither_causes_nor_prevents_an_expiry():
    assert [] == with_times(100, 300, 1).expired_file_names(200, unix_ms=400)
    assert ["b10", "b20"] == with_times(100, WEEK_MS, 300).expired_file_names(301, unix_ms=400)[:2]


def test_a_backup_from_the_future_does_not_postpone_the_next():
    catalog = with_times(100, 200, WEEK_MS)

    assert catalog.is_backup_due(gap_end_index=0, unix_ms=400, retention_ms=200)
