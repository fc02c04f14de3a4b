"""Firewalls, Wi-Fi, containers, routers and VPNs for a lab, set up with the commands that their users would run."""

import json
from collections.abc import Sequence
from typing import NamedTuple, Self

from tests.lab.control import LabError
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.machine import SUBNET
from tests.lab.switch import MDNS, PORT_OF_HOST

CABLE, WIFI, TUNNEL = PORT_OF_HOST, "wlan0", "wg0"
VPN_SUBNET = "100.64.0"
OTHER_SUBNET = "192.168.2"

_VPN_SERVER, _VPN_PORT = "203.0.113.1", 51820
_FORWARD = "echo 1 > /proc/sys/net/ipv4/ip_forward"


async def shell(host: Host, *commands: str) -> str:
    """Run the commands on the host, and return their output. Raise LabError if one fails."""
    ran = await host.exec("sh", "-ec", "\n".join(commands))
    if ran.code != 0:
        raise LabError(f"{commands} on {host.name}: {ran.output}")
    return ran.output.strip()


async def received_bytes(host: Host, interface: str) -> int:
    """Return how much the interface has received, with headers. The packets of a tunnel also count for its cable."""
    [link] = json.loads(await shell(host, f"ip -json -stats link show {interface}"))
    return int(link["stats64"]["rx"]["bytes"])


async def enable_firewall(host: Host, *, open_ports: Sequence[int] = (), mdns: bool = True) -> None:
    """Drop incoming connections as ufw does by default, except at these TCP ports. A further call replaces the rules."""
    rules = ["iif lo", "ct state established,related", "meta l4proto { icmp, ipv6-icmp }"]
    rules += [f"tcp dport {port}" for port in open_ports]
    if mdns:
        rules += [f"ip daddr 224.0.0.251 udp dport {MDNS}", f"ip6 daddr ff02::fb udp dport {MDNS}"]
    accepted = " ".join(f"{rule} accept;" for rule in rules)
    chain = f"chain input {{ type filter hook input priority 0; policy drop; {accepted} }}"
    await shell(host, f"nft 'add table inet firewall; flush table inet firewall; table inet firewall {{ {chain}; }}'")


async def add_wifi(lab: Lab, host: Host, address: str) -> None:
    """Connect the host to the LAN a second time. It prefers its cable. `Lab.cut` and `Host.shape` affect only the cable."""
    await lab.call("plug_in", host=host.name, interface=WIFI)
    await shell(
        host,
        # By default, both interfaces answer ARP for both addresses, so chance would decide which one gets the traffic.
        "echo 1 > /proc/sys/net/ipv4/conf/all/arp_ignore",
        "echo 2 > /proc/sys/net/ipv4/conf/all/arp_announce",
        "echo 2 > /proc/sys/net/ipv4/conf/all/rp_filter",
        f"ip addr add {address}/24 dev {WIFI} metric 600",
        f"ip link set {WIFI} up",
    )


async def pull_cable(host: Host) -> None:
    """Take the cable's interface down and remove its addresses, as NetworkManager does."""
    await shell(host, f"ip link set {CABLE} down", f"ip addr flush dev {CABLE}")


async def make_container(lab: Lab, container: Host, *, on: Host, published: Sequence[int] = ()) -> None:
    """Move a host from the LAN to behind the NAT of another, like `docker run -p PORT:PORT`.

    As with Docker, the containers of all hosts have the same address.
    """
    await container.readdress("172.17.0.2")
    await pull_cable(container)
    await _wire(lab, "172.17.0", on, "docker0", container, "eth1")
    await shell(on, _FORWARD, _masquerade("ip saddr 172.17.0.0/24"))
    for port in published:
        rule = f"ip daddr {on.address} tcp dport {port} dnat to {container.address}"
        await shell(
            on, f"nft 'table ip nat {{ chain published {{ type nat hook prerouting priority -100; {rule}; }}; }}'"
        )


class House(NamedTuple):
    """A LAN with a router that does NAT."""

    router: Host
    subnet: str
    """The first three numbers of its addresses."""


class Internet:
    """Two houses on the lab's two switches. They reach a WireGuard server, but not each other.

    The routers and the server are added to `Lab.hosts`. Hosts that are added later are at home, without a default route.
    """

    def __init__(self, lab: Lab, server: Host, home: House, elsewhere: House) -> None:
        self.server = server
        self.home = home
        self.elsewhere = elsewhere
        self._lab = lab
        self._away = {elsewhere.router}
        self._public_keys: dict[Host, str] = {}

    @classmethod
    async def create(
        cls, lab: Lab, *, home: Sequence[Host], elsewhere: Sequence[Host] = (), other_subnet: str = OTHER_SUBNET
    ) -> Self:
        """Build both houses, and move these hosts in."""
        server = await lab.add("internet")
        await server.readdress(_VPN_SERVER)
        await pull_cable(server)
        await shell(server, _FORWARD, f"ip addr add {_VPN_SERVER}/32 dev lo")
        houses = House(await lab.add("router1"), SUBNET), House(await lab.add("router2"), other_subnet)
        internet = cls(lab, server, *houses)
        await lab.split(internet.elsewhere.router)
        for house, line, hosts in zip(houses, ("192.0.2", "198.51.100"), (home, elsewhere), strict=True):
            await house.router.readdress(f"{house.subnet}.254")
            await _wire(lab, line, server, house.router.name, house.router, "wan")
            await shell(house.router, _FORWARD, _masquerade("oifname wan"))
            for host in hosts:
                await internet.move(host, house)
        # The real internet doesn't answer packets for private addresses, so a connection to one hangs.
        unrouted = f"type filter hook forward priority 0; iifname != {TUNNEL} drop;"
        await shell(
            server, "ip route add blackhole default", f"nft 'table ip vpn {{ chain outside {{ {unrouted} }}; }}'"
        )
        await internet._start_wireguard(server)
        await shell(server, f"wg set {TUNNEL} listen-port {_VPN_PORT}")
        return internet

    async def origin(self) -> LanOrigin:
        """Return the lab's web server, at an address that both houses reach."""
        return await self._lab.origin(on=self.server)

    async def move(self, host: Host, house: House, number: int | None = None) -> None:
        """Connect the host in this house. Its address ends with `number`, by default with that of the host."""
        await host.link(up=False)
        if house is self.home:
            self._away.discard(host)
        else:
            self._away.add(host)
        await self._lab.split(*self._away)
        await host.readdress(f"{house.subnet}.{number or self._number(host)}")
        await host.link(up=True)
        await shell(host, f"ip route replace default via {house.router.address}")
        if host in self._public_keys:
            # Otherwise, wireguard-go sends from the old address for 15 s. VPN apps reconnect when the network changes.
            await self._dial_server(host)

    def vpn_address(self, host: Host) -> str:
        """Return the address that the host has in its tunnel."""
        return f"{VPN_SUBNET}.{self._number(host)}"

    async def join_vpn(self, host: Host) -> str:
        """Give the host a tunnel to all others in the VPN, as Tailscale does, and return its address there."""
        await self._start_wireguard(host)
        await shell(self.server, f"wg set {TUNNEL} peer {self._public_keys[host]} allowed-ips {self.vpn_address(host)}")
        await self._dial_server(host)
        return self.vpn_address(host)

    async def _dial_server(self, host: Host) -> None:
        # The keepalive tells the server where the host is.
        options = f"endpoint {_VPN_SERVER}:{_VPN_PORT} allowed-ips 0.0.0.0/0 persistent-keepalive 1"
        await shell(host, f"wg set {TUNNEL} peer {self._public_keys[self.server]} {options}")

    async def use_privacy_vpn(self, host: Host) -> None:
        """Send all traffic of the host through a tunnel, except that for its own LAN. These are the rules of `wg-quick`."""
        await self.join_vpn(host)
        rule = f"ip daddr {self.vpn_address(host)} ct state new drop"
        await shell(
            self.server, f"nft 'table ip vpn {{ chain clients {{ type filter hook forward priority 0; {rule}; }}; }}'"
        )
        await shell(
            host,
            "echo 2 > /proc/sys/net/ipv4/conf/all/rp_filter",
            f"wg set {TUNNEL} fwmark {_VPN_PORT}",
            f"ip route add default dev {TUNNEL} table {_VPN_PORT}",
            f"ip rule add not fwmark {_VPN_PORT} table {_VPN_PORT}",
            "ip rule add table main suppress_prefixlength 0",
        )

    async def share_home_subnet(self, host: Host) -> None:
        """Give one host a tunnel to the router at home. Like a subnet router of Tailscale, that hides it behind NAT."""
        router, subnet = self.home.router, f"{self.home.subnet}.0/24"
        address = await self.join_vpn(router)
        await self.join_vpn(host)
        only_inwards = f"type filter hook forward priority 0; oifname {TUNNEL} ct state new drop;"
        await shell(
            router, _masquerade(f"iifname {TUNNEL}"), f"nft 'table ip vpn {{ chain lan {{ {only_inwards} }}; }}'"
        )
        route = f"ip route add {subnet} dev {TUNNEL} metric 1000"
        await shell(
            self.server, f"wg set {TUNNEL} peer {self._public_keys[router]} allowed-ips {address},{subnet}", route
        )
        await shell(host, route)

    def _number(self, host: Host) -> int:
        return self._lab.hosts.index(host) + 1

    async def _start_wireguard(self, host: Host) -> None:
        await shell(
            host,
            "mount -t tmpfs none /run",  # The control sockets of all hosts have the same path there.
            f"wireguard-go {TUNNEL}",
            f"wg genkey | wg set {TUNNEL} private-key /dev/stdin",
            f"ip addr add {self.vpn_address(host)}/24 dev {TUNNEL}",
            f"ip link set {TUNNEL} up",
        )
        self._public_keys[host] = await shell(host, f"wg show {TUNNEL} public-key")


async def _wire(lab: Lab, subnet: str, gateway: Host, downlink: str, client: Host, uplink: str) -> None:
    """Connect a client directly to its default gateway. Their addresses end with 2 and 1."""
    await lab.call("wire", host=gateway.name, interface=downlink, other=client.name, other_interface=uplink)
    await shell(gateway, f"ip addr add {subnet}.1/24 dev {downlink}", f"ip link set {downlink} up")
    await shell(
        client,
        f"ip addr add {subnet}.2/24 dev {uplink}",
        f"ip link set {uplink} up",
        f"ip route add default via {subnet}.1",
    )


def _masquerade(packets: str) -> str:
    return f"nft 'table ip nat {{ chain hidden {{ type nat hook postrouting priority 100; {packets} masquerade; }}; }}'"
