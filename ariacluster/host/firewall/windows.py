"""Windows Firewall: its profiles, its rules for our Python, and networks that are marked Public."""

import ntpath
import re

import msgspec

from ariacluster.domain.errors import StartFailed
from ariacluster.host import system_programs
from ariacluster.host.firewall.obstacle import Obstacle

TIMEOUT_S = 15.0
"""The time limit for PowerShell, which takes several seconds at its first start after a boot."""

QUERY = """
$ErrorActionPreference = 'Stop';
[Console]::OutputEncoding = [Text.Encoding]::UTF8;
$firewall = New-Object -ComObject HNetCfg.FwPolicy2;
$networks = @(Get-NetConnectionProfile -ErrorAction SilentlyContinue | ForEach-Object {
  $bit = (4, 2, 1)[[int]$_.NetworkCategory];
  @{ name = [string]$_.Name; interface = [int]$_.InterfaceIndex; profile = $bit;
     is_filtered = [bool]$firewall.FirewallEnabled($bit);
     blocks_all = [bool]$firewall.BlockAllInboundTraffic($bit);
     allows_by_default = [bool]$firewall.DefaultInboundAction($bit) } });
$rules = @($firewall.Rules | Where-Object { $_.Enabled -and $_.Direction -eq 1 -and $_.Protocol -in 6, 256 } | ForEach-Object {
  @{ program = [string]$_.ApplicationName; ports = [string]$_.LocalPorts; profiles = [int]$_.Profiles;
     allows = [bool]$_.Action } });
ConvertTo-Json -Compress -Depth 3 @{ networks = $networks; rules = $rules }
"""
"""Prints `_Firewall` as JSON, with the enabled rules for incoming TCP. See INetFwPolicy2 and INetFwRule.

`netsh` would answer in the user's language, and `Get-NetFirewallApplicationFilter` only to an administrator.
"""

PUBLIC = 4
PROFILE_NAMES = {1: "Domain", 2: "Private", PUBLIC: "Public"}
"""The firewall's profiles by their bit (NET_FW_PROFILE_TYPE2), with the names that PowerShell has in every language."""

AS_ADMINISTRATOR = "in PowerShell as administrator"


class _Network(msgspec.Struct, frozen=True):
    """A connected network, with the settings of the firewall's profile that applies to it."""

    name: str
    interface: int
    profile: int
    is_filtered: bool
    blocks_all: bool
    allows_by_default: bool


class _Rule(msgspec.Struct, frozen=True):
    program: str
    """The program's path, which may contain variables; empty for a rule about all programs or about a Store app."""
    ports: str
    """A list such as `80,8000-8010`; `*` or empty for all."""
    profiles: int
    allows: bool

    def applies_to(self, program: str, port: int) -> bool:
        ranges = re.findall(r"(?:^|,)(\d+)(?:-(\d+))?", self.ports)
        names_port = any(int(first) <= port <= int(last or first) for first, last in ranges)
        if not self.program:
            return names_port  # A rule with neither a program nor a port is one of the many for Store apps.
        is_ours = ntpath.normcase(ntpath.expandvars(self.program)) == ntpath.normcase(program)
        return is_ours and (names_port or self.ports in ("", "*"))


class _Firewall(msgspec.Struct, frozen=True):
    networks: list[_Network]
    rules: list[_Rule]


def obstacles(program: str, ports: list[int]) -> list[Obstacle]:
    """Return why other machines can't connect to `program` at these ports. Raises `StartFailed`."""
    powershell = system_programs.in_system32(r"WindowsPowerShell\v1.0\powershell.exe")
    query = " ".join(QUERY.split())
    try:
        output = system_programs.run(
            powershell, "-NoProfile", "-NonInteractive", "-Command", query, timeout_s=TIMEOUT_S
        )
        firewall = msgspec.json.decode(output, type=_Firewall)
    except StartFailed, msgspec.MsgspecError:
        raise StartFailed("PowerShell doesn't show the settings of Windows Firewall.") from None
    if not firewall.networks:
        raise StartFailed("Windows shows no connected network.")
    found = (_find_obstacles(network, firewall.rules, program, ports) for network in firewall.networks)
    return list(dict.fromkeys(obstacle for of_network in found for obstacle in of_network))


def _find_obstacles(network: _Network, rules: list[_Rule], program: str, ports: list[int]) -> list[Obstacle]:
    if not network.is_filtered:
        return []
    found = _find_in_profile(network, rules, program, ports)
    if found and network.profile == PUBLIC:
        # Opening this profile would open the node in every café, too.
        command = f"Set-NetConnectionProfile -InterfaceIndex {network.interface} -NetworkCategory Private"
        return [
            Obstacle(
                f"The network {network.name} is marked Public, so Windows Firewall lets no other machine connect.",
                f"If it is your own network, run `{command}` {AS_ADMINISTRATOR}. Then run `ariacluster doctor` again.",
            )
        ]
    return found


def _find_in_profile(network: _Network, rules: list[_Rule], program: str, ports: list[int]) -> list[Obstacle]:
    profile = PROFILE_NAMES[network.profile]
    rules = [rule for rule in rules if rule.profiles & network.profile]
    found = []
    if network.blocks_all:
        command = f"Set-NetFirewallProfile -Name {profile} -AllowInboundRules True"
        found.append(
            Obstacle("Windows Firewall blocks all incoming connections.", f"Run `{command}` {AS_ADMINISTRATOR}.")
        )
    for rule in rules:
        if not rule.allows and any(rule.applies_to(program, port) for port in ports):
            found.append(_describe_block(rule))
    is_allowed = all(any(rule.allows and rule.applies_to(program, port) for rule in rules) for port in ports)
    if not is_allowed and not network.allows_by_default:
        command = f"New-NetFirewallRule -DisplayName 'Aria Cluster' -Program {_quote(program)} -Profile {profile}"
        found.append(
            Obstacle(
                f"No rule of Windows Firewall allows connections to {program}.", f"Run `{command}` {AS_ADMINISTRATOR}."
            )
        )
    return found


def _describe_block(rule: _Rule) -> Obstacle:
    if not rule.program:
        return Obstacle(
            f"A rule of Windows Firewall blocks TCP port {rule.ports}.", "Run `wf.msc`, and delete that rule."
        )
    command = (
        f"Get-NetFirewallApplicationFilter -Program {_quote(rule.program)} | Get-NetFirewallRule | "
        "Where-Object Action -eq Block | Remove-NetFirewallRule"
    )
    return Obstacle(
        f"A rule of Windows Firewall blocks {rule.program}. Windows adds it if you cancel its question about Python.",
        f"Run `{command}` {AS_ADMINISTRATOR}.",
    )


def _quote(text: str) -> str:
    """Return the text as a literal of PowerShell, which also takes typographic quotes for `'`; see about_Quoting_Rules."""
    return "'" + re.sub("['‘’‚‛]", r"\g<0>\g<0>", text) + "'"
