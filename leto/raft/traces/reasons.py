"""The reasons that trace records cite."""

from enum import Enum


class Reason(Enum):
    """The reason for a denied vote, an ignored message, a postponed campaign or a step-down."""

    LOG_BEHIND = "the candidate's log is behind this node's"
    VOTED_FOR_ANOTHER = "this node has already voted in this term"
    CAMPAIGNS_ITSELF = "this node is itself a candidate or the leader"
    FOLLOWS_A_LEADER = "this node follows a live leader"
    PROMISED = "a lease that this node granted has not expired"
    TERM_OVER = "the term is outdated"
    NEWER_TERM = "there is a newer term"
    QUORUM_LOST = "no quorum has responded for an election timeout"
    DISK_HANGS = "a disk write has been stuck for an election timeout"
    REMOVED = "this node is no longer a voter"
    NO_ROOM = "this node's disk is full, too"
    NO_VOTER = "this node is not a voter, or is not eligible to lead"
    HAS_TO_APPLY = "this node still has committed entries to apply"
    OTHER_LEADER = "the term has another leader"
