"""`cluster lock`, `cluster unlock` and `cluster password`."""

import sys
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption, ask_secret, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.domain.errors import Conflict, InvalidInput, Unauthorized
from ariacluster.host.terminal import is_terminal
from ariacluster.messages import message, to_text
from ariacluster.protocol.lock import AccessChangeResource, LockPlanResource, check_new_password
from ariacluster.text_files import read_text

PasswordFileOption = Annotated[
    Path | None, typer.Option("--password-file", metavar="FILE", help="Read the new password from this file.")
]


def add_to(clusters: typer.Typer) -> None:
    """Register `lock`, `unlock` and `password` in the command group `cluster`."""
    examples = ["ariacluster cluster lock", "ariacluster cluster lock --yes --password-file password.txt"]
    command(clusters, "lock", examples=examples)(lock)
    command(clusters, "unlock", examples=["ariacluster cluster unlock"])(unlock)
    command(clusters, "password", examples=["ariacluster cluster password"])(password)


async def lock(invocation: Invocation, yes: YesOption = False, password_file: PasswordFileOption = None) -> None:
    """Protect the cluster with a password.

    The web app then asks for it, programs need a token, and new nodes an invitation. Downloads continue.

    Run it on the machine of a node, as the user who runs the node, or with sudo for the system service. On a locked
    cluster it ends all logins, tokens, invitations and share links, for example after you have removed a stolen machine.
    """
    output = invocation.output
    async with invocation.client(sends_password=True) as client:
        plan = await client.lock_plan()
        for line in _plan_lines(plan):
            output.note(line)
        confirm_or_exit(output, [], "Are all of these yours?", yes)
        change = await client.lock(_new_password(password_file), plan.confirm)
    show_change(
        output,
        change,
        "The cluster is locked.",
        until_then="keeps the old password and tokens" if plan.locked else "stays open",
    )
    output.note("Programs need `ariacluster token create NAME`, and new nodes `ariacluster cluster invite`.")
    output.note("Without HTTPS (`ariacluster up --tls-cert`), others on the network can read passwords and tokens.")


async def unlock(invocation: Invocation, yes: YesOption = False) -> None:
    """Remove the password. Everybody who can reach a node can then use and join the cluster."""
    sentences = [
        "Everybody who can reach a node, also through a reverse proxy, will be able to read all files. "
        "Those on its network can also join, and get the stored cookies and passwords.",
        "The password, the tokens and the share links stop working.",
    ]
    async with invocation.client() as client:
        if servers := list((await client.settings()).logins):
            sentences.append(to_text(message("login.unlock_warning", n=len(servers), servers=servers)))
        confirm_or_exit(invocation.output, sentences, "Unlock the cluster?", yes)
        change = await client.unlock()
    show_change(invocation.output, change, "The cluster is open.", until_then="stays locked")
    if servers := change.forgotten_logins:
        invocation.output.note(to_text(message("login.unlocked", n=len(servers), servers=servers)), style="yellow")


async def password(invocation: Invocation, password_file: PasswordFileOption = None) -> None:
    """Change the password of a locked cluster, also if you have forgotten it. All logins end; tokens and share links stay.

    Run it on the machine of a node, as the user who runs the node, or with sudo for the system service. Elsewhere it
    needs an admin token and asks for the old password.
    """
    async with invocation.client(sends_password=True) as client:
        access = await client.access()
        if not access.locked:
            raise Conflict("auth.open")
        if access.scope != "admin":
            raise Unauthorized("auth.owner_needed")
        old_password = None if access.owner else ask_secret("Old password: ")
        change = await client.change_password(_new_password(password_file), old_password=old_password)
    show_change(invocation.output, change, "The password is changed.", until_then="accepts the old password")


def show_change(output: Output, change: AccessChangeResource, sentence: str, *, until_then: str) -> None:
    """Print `sentence` about a change of access, and warn about each offline node that doesn't know of it yet.

    `until_then` says what such a node does meanwhile, such as `accepts the old password`.
    """
    if not output.for_people:
        output.document(change)
        return
    output.sentence(Text(plain(sentence)))
    for name in change.offline:
        output.say(f"{name} is offline. It {until_then} until it meets another node.", style="yellow")


def _plan_lines(plan: LockPlanResource) -> list[str]:
    """Return the lines that tell the user what locking will end or reset, and which nodes and settings will stay."""
    lines = [
        "The lock is renewed: all logins, invitations and share links stop working."
        if plan.locked
        else "Existing share links and invitations stop working."
    ]
    if plan.paused_downloads:
        lines.append(to_text(message("account.paused_downloads", n=plan.paused_downloads)))
    if reset := [setting for setting in plan.settings if setting.reset]:
        lines.append(
            "These settings are reset, because they were set without an owner's rights, or on a node that was removed. "
            "Set yours again afterwards, with `ariacluster settings NAME=VALUE` or in your aria2 client:"
        )
        lines += [f"  {setting.name} = {setting.value}" for setting in reset]
    if plan.tokens:
        lines.append(f"These tokens stop working: {', '.join(plan.tokens)}.")
    lines.append("These nodes keep full access. Remove any that isn't yours with `ariacluster node rm --force ID`:")
    lines += [
        f"  {member.id}  {member.address}  {member.name}{'' if member.online else '  (offline)'}"
        for member in plan.members
    ]
    if kept := [setting for setting in plan.settings if not setting.reset]:
        lines.append("These settings stay, because an owner of one of these nodes has set them:")
        lines += [f"  {setting.name} = {setting.value}" for setting in kept]
    return lines


def _new_password(file: Path | None) -> str:
    """Read the password from the file, or ask twice. Raises `InvalidInput`."""
    if file is None and not is_terminal(sys.stdin):
        raise InvalidInput("There is no terminal to ask for the password. Use `--password-file FILE`.")
    try:
        text = read_text(file).rstrip("\r\n") if file else ask_secret("New password: ")
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "It is not UTF-8"
        raise InvalidInput(f"Can't read {file or 'the password'}: {reason}.") from None
    check_new_password(text)
    if file is None and ask_secret("Repeat it: ") != text:
        raise InvalidInput("The passwords differ. Nothing was changed.")
    return text
