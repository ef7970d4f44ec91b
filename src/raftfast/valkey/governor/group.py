"""The replicated record of a governed group: which servers belong to it, and which of them is the primary."""

from raftfast.typed.state.state import State, command

from .lineage import Lineage
from .reports import ServerInfo


class Group(State):
    """The state that the members agree on.

    Each decision names the epoch in which it was made. It has no effect if another decision came first.

    `synced` names the servers whose data counts, including the primary. A write is confirmed once more than half of
    them have it. So any half of them, rounded up, includes a server that has the write. That many must have stopped
    copying from the old primary before one of them is promoted. Writes from before the last election are the exception:
    the new primary may be the only one that has them yet, so the next one must also have reached `lineage.floor`.

    A replica can confirm writes before it counts, and one that was lost links again without an order. So `enrolled`
    names all servers that may have confirmed writes, and half of those must have stopped copying, too.

    In a log below level 3, `appoint` stands for `elect`, and the fields from `lineage` on stay empty.
    """

    epoch: int = 0
    """Grows with each decision."""

    members: dict[str, str] = {}  # noqa: RUF012  # a field, which each instance copies
    """The address of each member's server, by node id. Empty for a member without a server."""

    primary: str = ""
    """The server that was appointed last. Empty until the group has its first primary."""

    is_vacant: bool = False
    """Whether the primary has been deposed. Until another is appointed, no server may take writes."""

    heir: str = ""
    """The server that takes over in a planned switch. Empty if there is none."""

    synced: dict[str, str] = {}  # noqa: RUF012
    """The servers whose data counts, by address, each with its run id. A restarted server has another run id."""

    required: int = 0
    """The number of replicas that the primary must reach to take writes (`min-replicas-to-write`)."""

    lineage: Lineage = Lineage()
    """The histories of the primaries."""

    serving: str = ""
    """The last primary that was ready for clients."""

    enrolled: dict[str, list[str]] = {}  # noqa: RUF012
    """The run ids with which each server may have confirmed writes of the primary, by address. "" stands for any.

    A run is enrolled before it is told to follow. It stays until it has ended and all that count have its writes.
    """

    @property
    def servers(self) -> list[str]:
        """The addresses of all servers, sorted."""
        return sorted({address for address in list(self.members.values()) if address})

    @property
    def announced(self) -> str:
        """The server that clients are told to use."""
        return self.serving or self.primary

    @property
    def replicas(self) -> list[str]:
        """The addresses of all servers but the announced one."""
        return [address for address in self.servers if address != self.announced]

    @property
    def is_serving(self) -> bool:
        """Whether the announced server is the primary, so that no switch is in progress."""
        return bool(self.primary) and not self.is_vacant and self.announced == self.primary

    def counts(self, address: str, server: ServerInfo) -> bool:
        """Returns whether the data of a server counts. It does not after a restart."""
        return self.synced.get(address) == server.run_id

    def is_enrolled(self, address: str, server: ServerInfo) -> bool:
        """Returns whether an election would know that a server may have confirmed writes."""
        return not self.enrolled or server.run_id in self.enrolled.get(address, ())

    def enrolled_runs(self) -> dict[str, list[str]]:
        """Returns a copy of `enrolled`. Before the first enrollment, any run of any server may have followed."""
        return dict(self.enrolled) or {address: [""] for address in self.servers}

    def is_held_back(self, address: str, server: ServerInfo) -> bool:
        """Returns whether a server must not copy from the primary, because it may lose confirmed writes then."""
        return not self.counts(address, server) and self.lineage.has_unseen_writes(address, server)

    def is_interim(self, primary: ServerInfo) -> bool:
        """Returns whether the primary was elected only to pass on its data, because its priority is 0."""
        return primary.priority == 0 and self.announced != self.primary

    def _is_next(self, epoch: int) -> bool:
        if epoch != self.epoch:
            return False
        self.epoch += 1
        return True

    @command
    def enter(self, member: str, address: str) -> None:
        """Adds a member, or changes the address of its server."""
        if self.members.get(member) != address:
            self.members[member] = address
            self.epoch += 1

    @command
    def leave(self, epoch: int, member: str) -> bool:
        """Removes a member and its server."""
        if not self._is_next(epoch):
            return False
        address = self.members.pop(member, "")
        if address != self.primary:
            self.synced.pop(address, None)
        return True

    @command
    def appoint(self, epoch: int, address: str, run_id: str) -> bool:
        """Makes a server the primary. Its data alone counts until other servers have copied it."""
        if not self._is_next(epoch):
            return False
        self.primary = address
        self.is_vacant = False
        self.heir = ""
        self.synced = {address: run_id}
        self.required = 0
        return True

    @command
    def elect(self, epoch: int, address: str, synced: dict[str, str], lineage: Lineage) -> bool:
        """Makes a server the primary. The data of all servers in `synced` counts from the start."""
        serving = self.announced
        enrolled = self.enrolled_runs()
        if self.lineage.current is not None:
            enrolled.pop(self.primary, None)  # it was promoted, so it follows nobody without an order
        if not Group.appoint(self, epoch, address, synced[address]):
            return False
        self.enrolled = enrolled | {each: [run_id] for each, run_id in synced.items()}
        self.synced = dict(synced)
        self.required = len(synced) // 2
        self.lineage = lineage
        self.serving = serving
        return True

    @command
    def record(self, epoch: int, lineage: Lineage, serving: str) -> bool:
        """Records the history that the primary writes, and which server clients should use."""
        if not self._is_next(epoch):
            return False
        self.lineage = lineage
        self.serving = serving
        return True

    @command
    def enroll(self, epoch: int, enrolled: dict[str, list[str]]) -> bool:
        """Changes which runs of the servers may have confirmed writes."""
        if not self._is_next(epoch):
            return False
        self.enrolled = enrolled
        return True

    @command
    def depose(self, epoch: int, heir: str) -> bool:
        """Withdraws the primary. With `heir`, that server takes over as soon as it has all data."""
        if not self._is_next(epoch):
            return False
        self.is_vacant = True
        self.heir = heir
        return True

    @command
    def require(self, epoch: int, replicas: int) -> bool:
        """Changes the number of replicas that the primary must reach."""
        if not self._is_next(epoch):
            return False
        self.required = max(replicas, len(self.synced) // 2)
        return True

    @command
    def admit(self, epoch: int, address: str, run_id: str) -> bool:
        """Counts the data of a server that has caught up."""
        if not self._is_next(epoch):
            return False
        self.synced[address] = run_id
        self.required = max(self.required, len(self.synced) // 2)
        return True

    @command
    def keep(self, epoch: int, addresses: list[str]) -> bool:
        """Counts only the data of these servers from now on, because the others are lost."""
        if not self._is_next(epoch):
            return False
        self.synced = {address: run_id for address, run_id in self.synced.items() if address in addresses}
        self.required = len(self.synced) // 2
        return True
