"""`cluster lock`, `cluster unlock` and `cluster password`."""

import sys
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.code_login import require_access
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption, ask_secret, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.domain.errors import Conflict, InvalidInput, Unauthorized
from ariacluster.host.terminal import is_terminal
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
    """Set a password. The cluster is private without one, too.

    Browsers can then log in with it, and programs on a node's own machine need a token, except for this command line. All
    logins, invitations and share links end. Downloads and settings stay.

    Run it again to also end all tokens, for example after you have removed a stolen machine. That works only on the machine of
    a node, as the user who runs the node, or with sudo for the system service.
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
        until_then="keeps the old password and tokens" if plan.locked else "works without the password",
    )
    output.note("Programs on this machine now need a token, too: `ariacluster token create NAME`.")
    output.note("Without HTTPS (`ariacluster up --tls-cert`), others on the network can read passwords and tokens.")


async def unlock(invocation: Invocation, yes: YesOption = False) -> None:
    """Remove the password. The cluster stays private, and all tokens and logins stay valid."""
    sentences = [
        "On the machine of a node, the programs and browsers of its user will need no token and no login. "
        "Other devices still need a code or a token."
    ]
    async with invocation.client() as client:
        confirm_or_exit(invocation.output, sentences, "Remove the password?", yes)
        change = await client.unlock()
    show_change(invocation.output, change, "The password is removed.", until_then="accepts the password")


async def password(invocation: Invocation, password_file: PasswordFileOption = None) -> None:
    """Change the password, also if you have forgotten it. All logins end; tokens and share links stay.

    Run it on the machine of a node, as the user who runs the node, or with sudo for the system service. Elsewhere it
    asks for the old password.
    """
    async with invocation.client(sends_password=True) as client:
        access = await require_access(client)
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
    """Return the lines that tell the user what setting the password will end, and which nodes will stay."""
    lines = ["All logins, invitations and share links stop working."]
    if plan.tokens:
        lines.append(f"These tokens stop working: {', '.join(plan.tokens)}.")
    lines.append("These nodes keep full access. Remove any that isn't yours with `ariacluster node rm --force ID`:")
    lines += [
        f"  {member.id}  {member.address}  {member.name}{'' if member.online else '  (offline)'}"
        for member in plan.members
    ]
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
