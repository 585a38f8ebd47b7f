"""The reasons that trace records cite."""

from enum import Enum


class Reason(Enum):
    """The reason for a denied vote, an ignored message, a postponed campaign or a step-down."""

    LOG_BEHIND = "the log asked about is behind this one"
    VOTED_FOR_ANOTHER = "this term's vote is given"
    CAMPAIGNS_ITSELF = "this node stands or leads itself"
    FOLLOWS_A_LEADER = "this node follows a live leader"
    PROMISED = "this node has promised a leader to grant nothing yet"
    TERM_OVER = "the term is over"
    NEWER_TERM = "there is a newer term"
    QUORUM_LOST = "too few have acknowledged for an election timeout"
    DISK_HANGS = "the disk has hung for an election timeout"
    REMOVED = "this node is not a voter any more"
    NO_ROOM = "this node's disk is full, too"
    NO_VOTER = "this node is not a voter, or not to lead"
    HAS_TO_APPLY = "this node has yet to apply committed entries"
    OTHER_LEADER = "the term has another leader"
