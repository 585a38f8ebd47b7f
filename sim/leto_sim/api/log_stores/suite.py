"""`LogStoreSuite`, the base class of pytest tests for a custom log store."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from leto_sim.api.log_stores.checked_store import CheckedStore
from leto_sim.api.log_stores.cluster import INITIAL_SNAPSHOT, NODE_IDS, StoreCluster
from leto_sim.api.log_stores.store import LogStore


class LogStoreSuite:
    """A conformance suite for the log store of your own driver.

    Subclass it under a name that starts with `Test`, and implement `open`. Three real nodes then
    use your store through elections, truncations, snapshots, snapshot transfers and restarts. After
    each change, and at each sync or commit within it, the suite opens a copy of the directory, and
    compares the recovered state with a model. It does not cut the power, so it cannot find a
    missing `fsync`.

    See `docs/how-to/test-your-own-driver.md`.
    """

    def open(self, directory: Path) -> LogStore:
        """Open the store in a directory, or create one there if the directory is empty.

        Args:
            directory: An existing directory, which must hold all of the store's data.

        Returns:
            The store. A new one may be blank, or have a bootstrap snapshot at index 0.
        """
        raise NotImplementedError(f"{type(self).__name__} must implement open(self, directory)")

    @pytest.mark.leto(seeds=5)
    def test_the_store_behaves_like_the_model(self, tmp_path: Path, leto_seed: int) -> None:
        """Run a cluster on three stores in `tmp_path`, with the faults that `leto_seed` chooses.

        Raises:
            LogStoreBroken: A store returned something else than the model, or raised an exception.
        """
        stores = {
            node_id: CheckedStore(self.open, tmp_path / f"id{node_id}", INITIAL_SNAPSHOT)
            for node_id in NODE_IDS
        }
        with ExitStack() as stack:
            for store in stores.values():
                stack.callback(store.close)
            StoreCluster(stores, leto_seed).run()
