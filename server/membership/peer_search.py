"""A server without a cluster looks for one among the names of `cluster.peers`, and answers others that do the same.

One rule: what it has promised or accepted is on disk before it answers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults

from rewinddb.server.membership.first_members import (
    Accept,
    Answer,
    AskToEnter,
    Ballot,
    Begin,
    Enter,
    Entered,
    Look,
    NotEntered,
    Promise,
    Propose,
    Question,
    Standing,
    Standings,
    Vote,
    name_for,
    next_step,
    proposal,
)

Bootstrap = Callable[[], Awaitable[bool | None]]
"""One attempt to restore a vault: True if data were restored, False if it is empty, None if the attempt failed."""


class Surroundings(Protocol):
    """What a search needs of the server."""

    def ask(self, name: str, question: Question) -> Deferred[Answer | None]:
        """Asks the server that a name leads to; None if it does not answer. Never fails."""

    def keep(self, vote: Vote) -> None:
        """Writes the vote to disk."""

    def rest(self) -> Deferred[None]:
        """A pause before the next look."""

    def say(self, text: str) -> None:
        """Tells people what is waited for."""

    def new_cluster(self) -> tuple[str, bytes]:
        """A cluster id and a secret that nobody had before."""


class PeerSearch:
    """One server's search. standing: what it says of itself. host: the one of its names that this machine has.

    Right after a start, names may lead where they led before, also to this server if it has the address of another one
    now. So only its own name counts, where the machine knows it.
    """

    def __init__(
        self, standing: Standing, surroundings: Surroundings, program: str, features: Iterable[str], host: str = ""
    ) -> None:
        self.standing = standing
        self._surroundings = surroundings
        self._program = program
        self._features = tuple(features)
        self._host = host
        self._said = ""
        self.address = ""
        """The name that leads here, once it is known."""

    def answer(self, question: Question) -> Answer:
        """What this server answers to another one, or to itself. Raises what writing raises."""
        vote = self.standing.vote
        if isinstance(question, Promise):
            vote = vote.promise(question.ballot)
        elif isinstance(question, Accept):
            vote = vote.accept(question.ballot, question.cluster)
        elif isinstance(question, Enter):
            return NotEntered("It is starting." if self.standing.cluster_id else "It belongs to no cluster yet.")
        if vote is not self.standing.vote:
            self._surroundings.keep(vote)
            self.standing = replace(self.standing, vote=vote)
        return self.standing

    async def run(self, bootstrap: Bootstrap | None = None) -> Entered | None:
        """Returns once this server is a member of a cluster; None if it is to found one with restored data.

        The server whose turn it is to propose an empty cluster calls `bootstrap` first. A restore may take long, so
        all servers are asked again after it.
        """
        is_restored: bool | None = None if bootstrap is not None else False
        while True:
            standings = await self._ask_all(Look())
            self.address = self._own_address(standings)
            step = next_step(self.standing.server_id, self.standing.names, standings)
            if isinstance(step, Begin):
                return step.cluster.entered_by(self.standing.server_id)
            if isinstance(step, Propose):
                if bootstrap is not None and is_restored is None:
                    is_restored = await bootstrap()
                    continue
                if is_restored:
                    return None
                if await self._propose(step.ballot):
                    continue
            elif isinstance(step, AskToEnter) and not self.address:
                self.say_once(f"Waits until {self._host} leads to this server")
            elif isinstance(step, AskToEnter):
                if (entered := await self._enter(step.names)) is not None:
                    return entered
            else:
                self.say_once(step.why)
            await self._surroundings.rest()

    async def look(self) -> Standings:
        """What all names answer now."""
        return await self._ask_all(Look())

    async def find_address(self, looks: int) -> str:
        """The name that leads to this server; "" if that many looks find none."""
        for _ in range(looks):
            if address := self._own_address(await self._ask_all(Look())):
                return address
            await self._surroundings.rest()
        return ""

    def _own_address(self, standings: Standings) -> str:
        mine = self.standing.server_id
        here = [name for name, one in standings.items() if one is not None and one.server_id == mine]
        return next((name for name in here if self._host in ("", name)), "")

    async def _propose(self, ballot: Ballot) -> bool:
        """Proposes a cluster to all; whether they took part."""
        cluster = proposal(ballot, await self._ask_all(Promise(ballot)), *self._surroundings.new_cluster())
        if cluster is not None:
            await self._ask_all(Accept(ballot, cluster))
        return cluster is not None

    async def _enter(self, names: Iterable[str]) -> Entered | None:
        """Asks members, one after the other, to be let in."""
        own = self.standing
        question = Enter(own.server_id, name_for(own.name, self.address), self.address, self._program, self._features)
        for name in names:
            answer = await self._surroundings.ask(name, question)
            if isinstance(answer, Entered):
                return answer
            if isinstance(answer, NotEntered):
                self.say_once(f"Waits until {name} lets this server into its cluster: {answer.reason}")
        return None

    async def _ask_all(self, question: Question) -> Standings:
        names = self.standing.names
        answers = await gatherResults([self._surroundings.ask(name, question) for name in names])
        return {name: one if isinstance(one, Standing) else None for name, one in zip(names, answers, strict=True)}

    def say_once(self, text: str) -> None:
        """Reports what is waited for, unless that is unchanged."""
        if text != self._said:
            self._said = text
            self._surroundings.say(text)
