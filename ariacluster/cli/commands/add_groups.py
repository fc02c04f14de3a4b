"""The part of `add` for folders, models and named lists of links."""

import os
from dataclasses import dataclass, field

from msgspec.structs import replace

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.group_view import change_lines, describe_files, listing_spinner, note_odd_entries, preview_lines
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.progress_view import print_result
from ariacluster.cli.prompt import can_ask, confirm
from ariacluster.cli.task_options import ARGUMENTS
from ariacluster.client.client import NodeClient
from ariacluster.domain import folder_links
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotAFolder, NotEnoughSpace
from ariacluster.domain.file_selection import PAUSE_METADATA
from ariacluster.domain.hub_links import is_hub_link
from ariacluster.protocol.groups import GroupCreate, GroupPreview
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.resources import TaskResource

_ARGUMENTS = ARGUMENTS | {"name": "--out", "include": "--include", "hub": "--hf-endpoint"}


@dataclass(kw_only=True)
class GroupAdder:
    """Adds or previews groups, prints the results and collects them.

    `common`: the fields for all folders. `token`: from `--hf-token`. `verbose`: print each added group.
    """

    output: Output
    common: GroupCreate
    token: str
    recursive: bool
    dry_run: bool
    verbose: bool
    tasks: list[TaskResource] = field(default_factory=list)
    targets: dict[str, str] = field(default_factory=dict)
    """By task id: where the request wants the files, as in `deliver_to`."""
    previews: list[GroupPreview] = field(default_factory=list)
    code: int = ExitCode.DONE

    def has_token_for(self, task: TaskCreate) -> bool:
        has_own = any(line.lower().startswith("authorization:") for line in task.headers)
        return bool(self.token or _environment_token()) and is_hub_link(_link_of(task), self.common.hub) and not has_own

    async def add_list(self, client: NodeClient, name: str, text: str, defaults: TaskCreate) -> None:
        try:
            await self._send(client, GroupCreate(name=name, text=text, defaults=defaults))
        except AriaClusterError as error:
            self.output.problem(error, arguments=ARGUMENTS | {"name": "--group", "out": "--group"})
            self.code = exit_code(error)

    async def take_folder(self, client: NodeClient, task: TaskCreate, source: str) -> bool:
        """Add or offer the link of `task` if it is a folder, else return False. `source` names it in errors."""
        link = _link_of(task)
        is_folder = self.recursive or folder_links.is_folder(link) or is_hub_link(link, self.common.hub)
        # A name or checksum shows that the page itself is wanted. Lists (`urls`) are too long to ask about each link.
        if not is_folder and (task.urls or task.out or task.checksum or not folder_links.may_be_folder(link)):
            return False
        request = replace(self.common, url=link, name=task.out, defaults=replace(task, url=None, urls=None, out=None))
        try:
            if not link:
                raise InvalidInput("A folder needs one link, without mirrors.")
            if self.has_token_for(task):
                request = self._with_token(request)
            if not is_folder:
                if (preview := await self._detect(client, request)) is None:
                    return False
                self._offer(preview)
                request = replace(request, listing=preview.listing)
            if task.options.get(PAUSE_METADATA) == "true":
                raise InvalidInput("`--choose-files` is for torrents. For a folder, use `--dry-run` and `--include`.")
            await self._send(client, request)
        except AriaClusterError as error:
            if exit_code(error) != ExitCode.FAILED:
                raise  # the other links would fail, too
            is_single_file = request.sync_every and (isinstance(error, NotAFolder) or not link)
            problem = InvalidInput("sync.no_folder", field="sync_every") if is_single_file else error
            self.output.problem(problem, about={"url": source}, arguments=_ARGUMENTS)
            self.code = ExitCode.FAILED
        return True

    def _with_token(self, request: GroupCreate) -> GroupCreate:
        headers = [*request.defaults.headers, f"Authorization: Bearer {self.token or _environment_token()}"]
        return replace(request, defaults=replace(request.defaults, headers=headers))

    async def _detect(self, client: NodeClient, request: GroupCreate) -> GroupPreview | None:
        try:
            with listing_spinner(self.output):
                return await client.preview_group(replace(request, detect=True))
        except AriaClusterError as error:
            # If the node can't tell now, the download itself will say that it has got the index of a folder.
            if isinstance(error, NotAFolder) or error.status >= 500:
                return None
            raise

    def _offer(self, preview: GroupPreview) -> None:
        """Raise `InvalidInput` unless the user wants the folder."""
        found = f"a folder with {describe_files(preview)}"
        if can_ask(self.output):
            self.output.say(f"{preview.name} is {found}.")
            if confirm("Download the whole folder?"):
                return
        page = " To save only its page, add `--out index.html`." if preview.source == "index" else ""
        advice = f"run `ariacluster group sync {preview.group}`" if preview.group else "add it again with `--recursive`"
        raise InvalidInput(f"This is {found}. To download it, {advice}.{page}")

    async def _send(self, client: NodeClient, request: GroupCreate) -> None:
        output = self.output
        with listing_spinner(output):
            result = await (client.preview_group(request) if self.dry_run else client.add_group(request))
        note_odd_entries(output, result.changes)
        if isinstance(result, GroupPreview):
            await self._report_preview(client, request, result)
            return
        self.tasks.append(result.task)
        if result.target:
            self.targets[result.task.id] = result.target
        if output.for_people and not result.created:
            output.lines(change_lines(result.changes, replace=request.replace, new_keepers=result.new_keepers))
        if self.verbose and output.for_people:
            print_result(output, result.task)
        elif self.verbose and output.format == "ndjson":
            output.record(result.task)

    async def _report_preview(self, client: NodeClient, request: GroupCreate, preview: GroupPreview) -> None:
        """Print the preview, and raise the error that adding it would."""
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


def _environment_token() -> str:
    return os.environ.get("HF_TOKEN", "").strip()


def _link_of(task: TaskCreate) -> str:
    """Return the link of a task; empty if it has several or none."""
    links = task.urls or [task.url or ""]
    return links[0].strip() if len(links) == 1 else ""
