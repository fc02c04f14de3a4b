"""The part of `add` for folders, models and named lists of links."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from ariacluster.cli.commands.add_models import HubLinks, read_saved_token
from ariacluster.cli.commands.add_offline_duplicates import OutOfReach
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.progress_view import print_result
from ariacluster.cli.prompt import can_ask, confirm
from ariacluster.cli.server_logins import folder_advice
from ariacluster.cli.task_options import ARGUMENTS
from ariacluster.cli.views.group_view import (
    change_lines,
    describe_files,
    listing_spinner,
    note_odd_entries,
    preview_lines,
    superseded_note,
)
from ariacluster.client.address import URL_VARIABLE
from ariacluster.client.client import NodeClient
from ariacluster.domain import folder_links
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.documents.file_selection import PAUSE_METADATA
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotAFolder, NotEnoughSpace
from ariacluster.domain.hub_links import is_hub_link
from ariacluster.messages import to_text
from ariacluster.protocol.groups import GroupCreate, GroupPreview, SingleFile
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import TaskResource

MANY_HUB_FILES = 50
"""The number of links to single files on Hugging Face from which `add` suggests their repository instead."""

_ARGUMENTS = ARGUMENTS | {"name": "--out", "include": "--include", "hub": "--hf-endpoint"}


@dataclass(kw_only=True)
class GroupAdder:
    """Adds or previews the folders and models of one `add` command, prints each result, and collects them all."""

    output: Output
    common: GroupCreate
    """The fields that all requests of this command share, such as `include` and `exclude`."""
    hub: HubLinks
    recursive: bool
    """Whether every link is treated as a folder."""
    dry_run: bool
    verbose: bool
    """Whether each added group is printed."""
    tasks: list[TaskResource] = field(default_factory=list)
    targets: dict[str, str] = field(default_factory=dict)
    """The node or nodes that the user wants each group delivered to (`deliver_to`), by task id."""
    out_of_reach: list[OutOfReach] = field(default_factory=list)
    previews: list[GroupPreview] = field(default_factory=list)
    code: int = ExitCode.DONE
    """The exit code so far."""
    _hub_files: set[tuple[str, SingleFile]] = field(default_factory=set)
    """The single files on the hub that earlier links have brought, each with its folder."""

    def has_token_for(self, task: TaskCreate) -> bool:
        """Return whether a Hugging Face token would be sent along with this task."""
        return bool(self.hub.token_for(_link_of(task), task))

    async def prepare(self, client: NodeClient, tasks: list[TaskCreate], *, is_discovered: bool) -> None:
        """Ask the node for its Hugging Face server, and load the user's saved token. Call this before `take_folder`.

        `is_discovered` says that the node was found by mDNS. Anybody could pose as such a node, so it doesn't get the saved
        token.
        """
        links = [_link_of(task) for task in tasks]
        await self.hub.read(client, links)
        if sum(map(self.hub.may_be_file, links)) >= MANY_HUB_FILES:
            self.output.note(
                "Each link is looked up by itself. This is faster: ariacluster add hf://ORG/NAME --include PATTERN"
            )
        needs_token = not self.hub.given_token and any(is_hub_link(link, self.common.hub) for link in links)
        if needs_token and (token := read_saved_token()):
            if is_discovered:
                self.output.note(f"This node gets your saved token only if you name it: {URL_VARIABLE}={client.url}")
            else:
                self.hub.saved_token = token

    async def add_list(self, client: NodeClient, name: str, text: str, defaults: TaskCreate) -> None:
        """Add the links in `text` as one group with this name, for `--as-folder`. Print the error if that fails."""
        try:
            await self.send(client, GroupCreate(name=name, text=text, defaults=defaults))
        except AriaClusterError as error:
            self.output.problem(error, arguments=ARGUMENTS | {"name": "--as-folder", "out": "--as-folder"})
            self.code = exit_code(error)

    async def take_folder(self, client: NodeClient, task: TaskCreate, source: str) -> list[TaskCreate]:
        """Add the link of `task` as a group if it is a folder or model. Otherwise, return the ordinary downloads for it.

        If only the server's answer shows that the link is a folder, the user is asked first. An error is printed under the
        label `source`, and leaves nothing to download.
        """
        link = _link_of(task)
        has_folder_option = self.recursive or self.dry_run or self.common.replace
        is_folder = has_folder_option or folder_links.is_folder(link) or self.hub.is_on_hub(link)
        # With `--out` or `--checksum`, the user wants a single file. Entries of an input file (they use `urls`) are too many to
        # ask the server about each.
        if not is_folder and (task.urls or task.out or task.checksum or not folder_links.may_be_folder(link)):
            return [task]
        request = replace(self.common, url=link, name=task.out, defaults=replace(task, url=None, urls=None, out=None))
        try:
            if not link:
                raise InvalidInput("A folder needs one link, without mirrors.")
            if not self.recursive and self.hub.may_be_file(link):
                as_file = replace(request, name=None, detect=True, defaults=replace(request.defaults, out=task.out))
                found, downloads = await self._with_token(partial(self._find_hub_files, client), as_file, link)
                if found.single_files:
                    return downloads
                request = replace(request, listing=found.listing)
            if not is_folder:
                if (preview := await self._detect(client, request)) is None:
                    return [task]
                self._offer(preview)
                request = replace(request, listing=preview.listing)
            if task.options.get(PAUSE_METADATA) == "true":
                raise InvalidInput("`--choose-files` is for torrents. For a folder, use `--dry-run` and `--include`.")
            await self._with_token(partial(self.send, client), request, link)
        except AriaClusterError as error:
            if exit_code(error) != ExitCode.FAILED:
                raise  # No node or no leader is reachable, so the other links would fail, too.
            is_single_file = request.sync_every and (isinstance(error, NotAFolder) or not link)
            problem = InvalidInput("sync.no_folder", field="sync_every") if is_single_file else error
            self.output.problem(problem, about={"url": source}, arguments=_ARGUMENTS)
            if not self.hub.is_on_hub(link) and (advice := folder_advice(link, error)):
                self.output.note(advice if is_folder else f"{advice} This also works if the link is a file.")
            self.code = ExitCode.FAILED
        return []

    async def _find_hub_files(self, client: NodeClient, request: GroupCreate) -> tuple[GroupPreview, list[TaskCreate]]:
        """Return the preview of a link that may name a file on the hub, and the downloads to add. A dry run adds none."""
        with listing_spinner(self.output):
            preview = await client.preview_group(request)
        # Each part of a split file brings all parts, and the user may have given several of them.
        folder = request.defaults.dir
        new_files = [file for file in preview.single_files if (folder, file) not in self._hub_files]
        self._hub_files.update((folder, file) for file in new_files)
        if self.dry_run and new_files:
            await self._report_preview(client, request, preview)
            return preview, []
        return preview, [file.to_task(request.defaults) for file in new_files]

    async def _with_token[T](self, send: Callable[[GroupCreate], Awaitable[T]], request: GroupCreate, link: str) -> T:
        """Call `send` with the user's Hugging Face token in the request.

        If the node refuses to pass the saved token to the cluster's hub mirror, call it again without the token.
        """
        try:
            return await send(replace(request, defaults=self.hub.with_token(link, request.defaults)))
        except InvalidInput as error:
            if not (self.hub.saved_token and cause_of(error.message) is Cause.TOKEN_NOT_FOR_HUB_MIRROR):
                raise
            # An earlier `hf auth login` must not keep the user from getting a public model.
            self.output.note("The cluster's mirror gets your saved token only if you name it with `--hf-endpoint`.")
            return await send(request)

    async def _detect(self, client: NodeClient, request: GroupCreate) -> GroupPreview | None:
        """Ask the node whether the link is a folder. Return its preview, or None if it isn't or the node can't tell."""
        try:
            with listing_spinner(self.output):
                return await client.preview_group(replace(request, detect=True))
        except AriaClusterError as error:
            # After a server error, the link is added as a single file. If it is a folder, that download reports so later.
            if isinstance(error, NotAFolder) or error.status >= 500:
                return None
            raise

    def _offer(self, preview: GroupPreview) -> None:
        """Ask whether to download the whole folder. Raises `InvalidInput` with advice unless the user says yes."""
        found = f"a folder with {describe_files(preview)}"
        if can_ask(self.output):
            self.output.say(f"{preview.name} is {found}.")
            if confirm("Download the whole folder?"):
                return
        page = " To save only its page, add `--out index.html`." if preview.source == "index" else ""
        advice = f"run `ariacluster sync {preview.group}`" if preview.group else "add it again with `--recursive`"
        raise InvalidInput(f"This is {found}. To download it, {advice}.{page}")

    async def send(self, client: NodeClient, request: GroupCreate) -> None:
        """Add or preview a group, and print the result."""
        output = self.output
        with listing_spinner(output):
            result = await (client.preview_group(request) if self.dry_run else client.add_group(request))
        note_odd_entries(output, result.changes)
        if isinstance(result, GroupPreview):
            await self._report_preview(client, request, result)
            return
        if result.task.is_out_of_reach:
            self.out_of_reach.append(OutOfReach(request, result.task))
            return
        # Several links may lead to one group, as the parts of a split file do.
        self.tasks = [*(task for task in self.tasks if task.id != result.task.id), result.task]
        if result.target:
            self.targets[result.task.id] = result.target
        if output.for_people and not result.created:
            output.lines(change_lines(result.changes, replace=request.replace, new_keepers=result.new_keepers))
        elif output.for_people and result.changes.superseded_folder:
            output.say(superseded_note(result.changes))
        if self.verbose:
            print_result(output, result.task)
        if output.for_people and result.suggests_hf_cache:
            output.say(to_text("hf_cache.hint"))
        if output.for_people and result.task.group and result.task.group.cache_problem:
            output.say(result.task.group.cache_problem)

    async def _report_preview(self, client: NodeClient, request: GroupCreate, preview: GroupPreview) -> None:
        """Print the preview of a dry run, and raise any error that adding the folder would, such as too little space."""
        self.previews.append(preview)
        if self.output.for_people:
            self.output.lines(preview_lines(preview))
        if self.output.for_people and preview.group:
            group = (await client.task(preview.group)).group
            old_keepers = {keeper.name for keeper in group.keepers} if group else set()
            new_keepers = [name for name in preview.keepers if name not in old_keepers]
            self.output.lines(change_lines(preview.changes, replace=request.replace, new_keepers=new_keepers))
        if not preview.file_count:
            raise InvalidInput("group.nothing_selected", total=preview.excluded_count, field="include")
        if preview.space_problem and not request.defaults.force:
            raise NotEnoughSpace(preview.space_problem)


def _link_of(task: TaskCreate) -> str:
    """Return the link of a task; empty if it has several or none."""
    links = task.urls or [task.url or ""]
    return links[0].strip() if len(links) == 1 else ""
