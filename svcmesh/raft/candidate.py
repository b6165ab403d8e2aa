"""Candidate state for one Raft election or pre-vote (Raft thesis, sections 3.4 and 9.6)."""

from svcmesh.raft.log import RaftLog
from svcmesh.raft.messages import VoteReply, VoteRequest
from svcmesh.raft.types import Membership, ServerId, Term


class CandidateState:
    """The votes received in one election or pre-vote. Create a new instance for each."""

    def __init__(self, term: Term, *, is_pre: bool, is_transfer: bool) -> None:
        """Start an election for `term`. In a pre-vote, the server has not entered `term` yet."""
        self.term, self.is_pre = term, is_pre
        self._is_transfer = is_transfer
        self._votes: set[ServerId] = set()

    def request(self, log: RaftLog) -> VoteRequest:
        """Return the vote request to send to the other voters."""
        return VoteRequest(self.term, log.last_index, log.last_term, self.is_pre, self._is_transfer)

    def is_granted_by(self, reply: VoteReply) -> bool:
        """Return True if `reply` grants a vote in this election."""
        return reply.is_granted and (reply.term, reply.is_pre) == (self.term, self.is_pre)

    def add(self, voter: ServerId) -> None:
        """Record a vote from `voter`. Duplicate votes count once."""
        self._votes.add(voter)

    def is_won(self, members: Membership) -> bool:
        """Return True if a quorum of the voters has voted for this server."""
        return len(self._votes.intersection(members.voters)) >= members.quorum
