"""Where the other end of a connection is, as a test decides it."""

from ariacluster_node.system.locality import Locality, SocketAddress


class FakeLocality(Locality):
    """By default, every client is the local user, and every node is another machine of the LAN."""

    def __init__(self) -> None:
        self.has_local_user = True
        self.is_one_lan = True
        self.is_one_user = False

    async def is_local_user(self, remote: SocketAddress, local: SocketAddress) -> bool:
        return self.has_local_user

    async def is_own_user(self, remote: SocketAddress, local: SocketAddress) -> bool:
        return self.is_one_user

    async def own_user_listens(self, api_address: str) -> bool:
        return self.is_one_user

    async def is_on_lan(self, host: str) -> bool:
        return self.is_one_lan
