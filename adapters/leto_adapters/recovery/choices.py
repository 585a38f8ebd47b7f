"""The history with which a shard continues, what can be restored of it, and what is given up.

`leto.archive.choice` has the rules. This module adds what only `leto recover` knows: which nodes
are running, and which of them serve.
"""

from collections.abc import Collection, Sequence
from typing import Final

import attrs

from leto.archive.choice import Undecided, choose_history, find_passed_over, find_replacements
from leto.archive.histories import (
    EVERY_INDEX,
    History,
    LogCopy,
    Medium,
    find_related_ids,
    group_into_histories,
    have_diverged,
    overlap,
)
from leto.archive.replay import Cutoff
from leto.lineage import HistoryEnds, merge_ends
from leto_adapters.recovery.observations import EVERY_SLOT, Observations, Request, Shard
from leto_adapters.recovery.plan import Candidate, Plan
from leto_adapters.restoring.point_in_time import (
    State,
    cut_sources,
    describe_returning_entries,
    find_state,
)
from leto_adapters.restoring.reports import (
    describe_entries_after,
    describe_history,
    describe_passed_over,
    find_kept_index,
)
from leto_adapters.restoring.sources import Source, share_backups

_CLOCK_SKEW_MS: Final = 5_000
_HOW_TO_CHOOSE: Final = "pass the id of the history with your data to --history"
_LOST_DISKS: Final = (
    "the nodes may have lost their disks and started an empty cluster, since another cluster had"
    " nodes with their names"
)


class ChoiceNeeded(Exception):
    """The signal that the files do not settle a choice. Its `plan` asks the operator."""

    def __init__(
        self, reason: str, candidates: Sequence[History], others: Sequence[History]
    ) -> None:
        super().__init__(reason)
        self.plan = Plan(
            needs=(f"{reason}: {_HOW_TO_CHOOSE}",), candidates=_list(candidates, others)
        )


def _list(candidates: Sequence[History], others: Sequence[History]) -> tuple[Candidate, ...]:
    return tuple([Candidate(each, describe_history(each, others)) for each in candidates])


def _is_same_deployment(other: History, own: History) -> bool:
    """Return whether a recovery or a split connects two histories.

    Descent and equal node names are not enough: a staging cluster may be restored from production.
    """
    if find_replacements(other, [own]) or find_replacements(own, [other]):
        return True
    plain_restores = [each for each in own.lineage if each.parent_id not in dict(each.replaced)]
    return (
        own.has_fewer_slots_than(other)
        and own.names_as_ancestor(other)
        and all(each in other.lineage for each in plain_restores)
    )


class ShardHistories:
    """The histories that concern one shard.

    Attributes:
        present: The one with which it continues, or None if nothing of the shard is left.
    """

    def __init__(
        self,
        shard: Shard,
        all_shards: Sequence[Shard],
        observations: Observations,
        request: Request,
    ) -> None:
        """Choose the shard's history, or raise `ChoiceNeeded`."""
        self._shard = shard
        self._observations = observations
        self._request = request
        self._shard_ids = {each for s in all_shards for each in (s.shard_id, *s.former_ids)} - {0}
        self._other_ids = {other.shard_id for other in all_shards} - {shard.shard_id}
        self._leader = observations.leader_of(shard.shard_id)
        is_answered = shard.is_history_chosen and (
            self._leader is not None or bool(shard.former_ids)
        )
        self._names = frozenset[str]() if is_answered else request.history_names
        self._node_logs = [
            log for log in observations.present_logs if log.cluster_id == shard.shard_id
        ]
        self._node_logs += [  # the nodes were stopped for a rebuild, perhaps on other hosts
            node.report.to_copy(node.name, shard.shard_id, node.last_id)
            for node in shard.nodes
            if shard.rebuild
            and node.report
            and node.last_id
            and observations.running_named(node.name) is None
        ]
        logs = [
            *self._node_logs,
            *observations.present_logs,
            *[n.log for n in observations.stored if n.cluster_id],
        ]
        self._copies = [*dict.fromkeys(logs), *observations.sources]
        histories = group_into_histories(self._copies)
        own_slots = [each.slots for each in histories if each.cluster_id == shard.shard_id]
        self._slots = shard.slots or next(filter(None, own_slots), EVERY_SLOT)
        self._histories = [self._with_slots(each) for each in histories]
        self.present = self._choose_present()

    def _with_slots(self, history: History) -> History:
        """Fill in slots that no file shows. A history without slots counts only by its records."""
        if history.cluster_id == self._shard.shard_id:
            return attrs.evolve(history, slots=self._slots)
        if history.cluster_id in self._other_ids:
            return attrs.evolve(history, slots=range(0))
        if history.slots is None:
            is_here = history.has_medium(Medium.DIRECTORY) and self._shares_nodes(history)
            return attrs.evolve(history, slots=self._slots if is_here else range(0))
        return history

    def _shares_nodes(self, history: History) -> bool:
        return not history.node_names.isdisjoint(self._shard.names)

    def _choose(
        self, histories: Sequence[History], names: Collection[str], cluster_ids: Collection[int]
    ) -> History | Undecided:
        return choose_history(
            histories,
            slots=self._slots,
            names=names,
            cluster_ids=cluster_ids,
            node_names=self._shard.names,
        )

    def _decide(self, choice: History | Undecided) -> History | None:
        if isinstance(choice, History):
            return choice
        if choice.candidates:
            raise ChoiceNeeded(
                f"the files do not show which history is that of {self._shard.label}",
                choice.candidates,
                self._histories,
            )
        return None

    # --- the present -------------------------------------------------------------------------

    def _choose_present(self) -> History | None:
        choice = self._choose(self._histories, self._names, self._find_claimants())
        candidates = [choice] if isinstance(choice, History) else list(choice.candidates)
        if any(not self._names.isdisjoint(each.names) for each in candidates):
            return self._decide(choice)
        serving = next(
            (each for each in self._histories if self._leader and self._leader.log in each.copies),
            None,
        )
        if serving is not None:
            if rivals := [each for each in candidates if self._challenges(each, serving)]:
                raise ChoiceNeeded(
                    f"{self._shard.label} may be running with outdated files",
                    [serving, *rivals],
                    self._histories,
                )
            choice = serving
        history = self._decide(choice)
        are_all_excluded = all(log.is_excluded for log in self._node_logs)
        if history and are_all_excluded and not set(self._node_logs).isdisjoint(history.copies):
            raise ChoiceNeeded(
                "a forced recovery has excluded these nodes, so their data may be outdated",
                [history],
                self._histories,
            )
        if history is not None and not self._runs_with_data(history):
            namesakes = self._find_namesakes(history)
            if not all(self._runs_beside(each, history) for each in namesakes):
                raise ChoiceNeeded(_LOST_DISKS, [history, *namesakes], self._histories)
        return history

    def _runs_with_data(self, history: History) -> bool:
        """Return whether the nodes run with a history that is not empty, or did until a plan."""
        reports = [node.report for node in self._shard.nodes if node.report]
        # A rollback may well be for a cluster that has lost all its keys.
        is_empty = self._request.before_ms is None and any(each.key_count == 0 for each in reports)
        return bool(reports and history.last_write.entry_index) and not is_empty

    def _find_claimants(self) -> set[int]:
        """Return the shard's id, and those of the clusters that its nodes may have had instead."""
        shard, observations = self._shard, self._observations
        has_only_set_aside = not (self._node_logs or observations.sources or observations.running)
        if shard.slots is not None or not (self._node_logs or has_only_set_aside):
            return {shard.shard_id}  # running nodes have named it
        stored = [
            node for node in observations.stored if has_only_set_aside or not node.is_set_aside
        ]
        ids = {
            node.cluster_id for node in stored if node.name in shard.names and node.last_id.index
        }
        return {shard.shard_id, *ids.difference(shard.former_ids)}

    def _challenges(self, other: History, serving: History) -> bool:
        """Return whether a history has replaced the serving one, or shows that it was reverted."""
        if other is serving or self._shard.keeps_nodes:
            return False
        if other.history_id == serving.history_id:
            return not serving.forced_ids - other.forced_ids
        return bool(find_replacements(serving, [other], self._slots))

    def _find_namesakes(self, history: History) -> list[History]:
        """Return the other clusters with these node names, if the present one was bootstrapped."""
        has_origin = any(not branch.is_forced for branch in history.lineage) or any(
            copy.store_id for copy in history.copies
        )
        if has_origin or self._shard.keeps_nodes or not self._node_logs:
            return []
        earlier = [
            each
            for each in self._histories
            if each.cluster_id != history.cluster_id
            and each.slots
            and each.lifetime_ms
            and each.last_write.entry_index
            and self._shares_nodes(each)
            and all(branch.parent_cluster_id != history.cluster_id for branch in each.lineage)
        ]
        choice = choose_history([history, *earlier], slots=self._slots)
        return (
            []
            if isinstance(choice, History)
            else [each for each in choice.candidates if each is not history]
        )

    def _runs_beside(self, other: History, own: History) -> bool:
        """Return whether a cluster was still alive with ours, and only happens to use its names."""
        if not own.lifetime_ms:
            return False
        since_ms = max(own.lifetime_ms[0], own.last_seen_ms - _CLOCK_SKEW_MS)
        return since_ms < other.last_seen_ms < self._observations.unix_ms + _CLOCK_SKEW_MS

    @property
    def discarded_logs(self) -> list[LogCopy]:
        """The shard's logs that have entries outside the present history."""
        present = self.present
        return [
            copy
            for copy in self._copies
            if present
            and copy.cluster_id in {self._shard.shard_id, present.cluster_id}
            and (not present.contains(copy) or (copy.is_excluded and copy.medium is Medium.NODE))
        ]

    @property
    def needs_other_files(self) -> bool:
        """True if the shard's nodes are in another history than the one that it continues with."""
        if self.present is None:
            return False
        if self.has_unknown_logs and self.present.cluster_id == self._shard.shard_id:
            return False
        usable = {log for log in self._node_logs if not log.is_excluded}
        is_elsewhere = bool(self._node_logs) and usable.isdisjoint(self.present.copies)
        return is_elsewhere or self.present.cluster_id != self._shard.shard_id

    @property
    def has_unknown_logs(self) -> bool:
        """True until the directory of a damaged node has shown which history the shard had."""
        nodes = [
            node
            for node in self._shard.nodes
            if node.has_log and node.name not in self._request.unreadable_names
        ]
        read = {
            (each.name, each.last_id)
            for each in self._observations.stored
            if each.cluster_id == self._shard.shard_id
        }
        is_known = any(node.report or (node.name, node.last_id) in read for node in nodes)
        return bool(nodes) and not is_known and self._leader is None

    # --- what can be restored ----------------------------------------------------------------

    def find_own_state(self) -> State | None:
        """Return the latest state of the present history in an archive or a backup."""
        if self.present is None:
            return None
        return find_state(
            self.present, self._covering(self._observations.sources, self.present), Cutoff()
        )

    def find_other_state(self) -> State | None:
        """Return the latest state of the shard's slots from before a split or a restore."""
        return (
            self._find_elsewhere(self._observations.sources, Cutoff())
            if self._shard.slots
            else None
        )

    def find_past_state(self, sources: Sequence[Source], moment_ms: int) -> State | None:
        """Return the state at a moment, or the closest one before it."""
        cutoff, present = Cutoff(unix_ms=moment_ms), self.present
        cut = cut_sources(share_backups(sources), cutoff, self._request.before_indexes)
        if present is None or all(source.cluster_id != present.cluster_id for source in cut):
            return self._find_elsewhere(cut, cutoff)
        # A copy of an unrecorded branch can be used if the moment lies before that branch.
        own = [
            source
            for source in cut
            if source.history_id == present.history_id
            and not any(have_diverged(source, copy) for copy in present.copies)
        ]
        history = attrs.evolve(present, copies=(*present.copies, *own))
        return find_state(
            history,
            [s for s in self._covering(cut, history) if s.cluster_id == present.cluster_id],
            cutoff,
        )

    def _covering(self, sources: Sequence[Source], history: History | None = None) -> list[Source]:
        """Return the sources with all the shard's slots, and those of the shard's own `history`."""
        return [
            source
            for source in sources
            if (history and source in history.copies and source.cluster_id == self._shard.shard_id)
            or self._covers(source.slots)
        ]

    def _covers(self, slots: range | None) -> bool:
        return bool(slots and self._slots[0] in slots and self._slots[-1] in slots)

    def _find_elsewhere(self, sources: Sequence[Source], cutoff: Cutoff) -> State | None:
        """Look among the ancestors, then the other relatives, and then the operator's paths."""
        own_id = self.present.cluster_id if self.present else self._shard.shard_id
        # The folder of a node that has left in a split ends with that split.
        outdated = {
            copy
            for each in group_into_histories(sources)
            if not self._covers(each.slots)
            for copy in each.copies
            if copy.medium is not Medium.BACKUP
        }
        usable = [
            s for s in self._covering(sources) if s not in outdated and s.cluster_id != own_id
        ]
        histories = group_into_histories(usable)
        witnesses = [s for s in (sources if cutoff.is_set else self._copies) if s not in usable]
        records = [attrs.evolve(each, slots=range(0)) for each in group_into_histories(witnesses)]
        ancestor_ids = {
            each
            for copy in (self.present.copies if self.present else ())
            for each in copy.ancestor_ids
        }
        for ids in (
            ancestor_ids,
            find_related_ids(self._copies, self._shard_ids),
            self._observations.explicit_ids,
        ):
            if any(each.cluster_id in ids for each in histories):
                history = self._decide(self._choose([*histories, *records], self._names, ids))
                if history is None or (state := find_state(history, usable, cutoff)) is None:
                    return None
                notes = describe_passed_over(history, histories, self._slots)
                return attrs.evolve(state, warnings=(*state.warnings, *notes))
        return None

    # --- what is given up --------------------------------------------------------------------

    @property
    def _replaced(self) -> list[History]:
        """The histories that this shard's nodes have had."""
        own = [
            each
            for each in self._histories
            if each.cluster_id == self._shard.shard_id or each is self.present
        ]
        return [
            each
            for each in self._histories
            if each in own
            or (
                overlap(each.slots, self._slots)
                and self._shares_nodes(each)
                and (
                    each.has_medium(Medium.DIRECTORY)
                    or any(_is_same_deployment(each, history) for history in own)
                )
            )
        ]

    @property
    def replaced_ends(self) -> HistoryEnds:
        """The histories that a recovery of the shard replaces, with their last known entries."""
        ends = [(each.history_id, each.last_index) for each in self._replaced]
        ends += [
            end
            for each in self._replaced
            for branch in each.lineage[-1:]
            if branch.cluster_id == each.cluster_id
            for end in branch.replaced
        ]
        return merge_ends([*ends, (self._shard.shard_id, 0)] if self._shard.shard_id else ends)

    def describe_losses(self, state: State | None = None) -> list[str]:
        """Name the writes that the present history lacks, or else a restored `state`.

        Those that an earlier recovery has knowingly discarded are not named again.
        """
        kept = self.present if state is None else group_into_histories([state.source])[0]
        if kept is None:
            return []
        losses: list[str] = []
        related_ids = find_related_ids(self._copies, [kept.cluster_id])
        for other in self._find_given_up(state):
            if state is None:
                index = EVERY_INDEX if other is kept else find_kept_index(kept, other)
            elif any(copy.location == state.source.location for copy in other.copies):
                index = state.index
            else:
                index = min(
                    state.index, max(find_kept_index(kept, other), find_kept_index(other, kept))
                )
            records = find_replacements(other, [self.present or kept, kept], self._slots)
            known_index = max([index, *[dict(each.replaced)[other.history_id] for each in records]])
            if other.last_write.entry_index > known_index:
                is_certain = index or other.cluster_id not in related_ids
                verdict = (
                    "are lost" if is_certain else "may be lost; no record shows which are kept"
                )
                # Only the directory of a stopped node shows where a log has ended.
                may_be_longer = other.has_medium(Medium.NODE) and not other.has_medium(
                    Medium.DIRECTORY
                )
                later = ", as are any later ones" if may_be_longer and is_certain else ""
                losses.append(f"{describe_entries_after(other, index)} {verdict}{later}")
        return losses

    def _find_given_up(self, state: State | None) -> list[History]:
        """Return the histories of which a plan may give up some writes."""
        present = self.present
        if present is None:
            return self._replaced
        if set(self._node_logs).isdisjoint(present.copies):  # only the files speak for it
            passed_over = find_passed_over(present, self._histories, self._slots)
            return list(dict.fromkeys([*self._replaced, *passed_over]))
        # Below `LINEAGE_LEVEL`, nothing records that the files of a parent were given up.
        own_ids = {present.cluster_id, *([state.source.cluster_id] if state else [])}
        own_ids.update(
            self._shard.former_ids, [log.cluster_id for log in self._observations.present_logs]
        )
        return [
            each
            for each in self._replaced
            if each.cluster_id in own_ids or not present.names_as_ancestor(each)
        ]

    def describe_alternatives(self) -> Plan:
        """Return a plan without steps, with the other histories that the operator may mean."""
        present, histories = self.present, self._histories
        if present is None or not self._names.isdisjoint(present.names):
            return Plan()
        plan = Plan(notes=tuple(describe_passed_over(present, histories, self._slots)))
        if namesakes := self._find_namesakes(present):
            note = f"{_LOST_DISKS}. If so, {_HOW_TO_CHOOSE}"
            plan += Plan(notes=(note,), candidates=_list([present, *namesakes], histories))
        return plan

    def describe_returning_entries(self, state: State) -> list[str]:
        """Return a note if a state has entries that an earlier recovery has discarded."""
        return describe_returning_entries(
            state, [c for each in self._replaced for c in each.copies]
        )
