"""Submit new tasks, one or thousands at a time, and edit existing ones.

Only the form of a new task is checked here, because this node's copy of the state may be outdated. Its delivery target and
its duplicates are decided when the log entry is applied.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import accumulate, chain, islice
from secrets import token_hex
from typing import Any

import msgspec
from msgspec import UNSET

from ariacluster.credential_detection import (
    check_inherited,
    has_same_route,
    is_private_magnet,
    restore_headers,
    secret_fields,
    with_links,
    with_login,
    with_trusted_hosts,
)
from ariacluster.domain import task_validation
from ariacluster.domain.documents import file_selection
from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    InvalidInput,
    InvalidTransition,
    PayloadTooLarge,
    TaskExists,
    TaskNotFound,
    TaskRemoved,
    UnconfirmedNodes,
    by_code,
)
from ariacluster.domain.hub_links import to_content_link
from ariacluster.domain.task import Task, TaskState, name_of
from ariacluster.domain.task_spec import (
    MAX_SYNC_INTERVAL_S,
    MIN_SYNC_INTERVAL_S,
    ClientPaths,
    SyncSchedule,
    TaskSpec,
    spec_hash,
    spec_size,
)
from ariacluster.domain.url_parser import info_hash_of
from ariacluster.messages import to_text
from ariacluster.protocol import input_file
from ariacluster.protocol.error_documents import problem_of
from ariacluster.protocol.requests import ImportRequest, RelinkRequest, TaskCreate, TaskPatch, TrustRequest
from ariacluster.protocol.routes import MAX_BATCH
from ariacluster.protocol.task_resources import BatchItem, BatchResult
from ariacluster.units import format_size
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state.api_resources import proxy_warning
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.commands import Edit, Refusal, Relink, Retry, StopSeeding, Submit
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.delivery_rules import check_pin, check_target, resolve_here
from ariacluster_node.state.file_locations import copies_with_files, folders_of
from ariacluster_node.state.proposals import IS_TRUSTED
from ariacluster_node.state.queries.same_files import MAX_SOURCES, blocking_duplicates, outdated_task
from ariacluster_node.state.replica import MAX_IN_FLIGHT, Replica
from ariacluster_node.state.retry import awaited_login
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import finish_in_thread, in_turns
from ariacluster_node.system.response_budget import ResponseBudget
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

CHUNK_SIZE = 200
"""Number of random task ids that are generated at a time for a batch."""

MAX_REQUEST_BYTES = 16 * 1024 * 1024
"""Maximum bytes that the tasks of one request may add to the log. The defaults of a list count once for each task."""

MAX_EXPANDED_BYTES = 2 * MAX_REQUEST_BYTES
"""Maximum size of a request after its shared values are copied into each task. It equals the size of the largest batch."""

SHORT_ITEM_BYTES = 256
"""Maximum size of one task's item in the response to a batch, once its explanations are left out."""

MAX_REFRESHED = 50
"""Maximum number of tasks whose files are checked on the disks for one request. All checks run concurrently."""

EDIT_ATTEMPTS = 3
"""How often an edit is tried. A try fails if somebody else changes the same task meanwhile."""

PLACEHOLDER = "magnet:?xt=urn:btih:" + 40 * "0"
"""A dummy magnet link that lets a task without a link of its own, such as an uploaded torrent, pass validation.

The same rules apply to an uploaded document as to a magnet link.
"""

PATH_KEYS_SINCE = 4
"""The command version from which a node decrypts the passkeys in the path of a link."""

EMPTY_SPEC = TaskSpec(urls=())

SPEC_FIELDS = tuple(name for name in TaskPatch.__struct_fields__ if name in TaskCreate.__struct_fields__)
"""Fields of a task that are the same in `TaskCreate`, `TaskPatch` and `task_validation.validate_task`."""

_Item = TaskCreate | Callable[[], TaskCreate] | InvalidInput
"""One task of a batch: its request, a function that creates the request, or the error of an invalid line.

The requests of an imported list are created one at a time, because each has a copy of the defaults.
"""

SEEDER_CHECK_S = 3.0
"""Seconds in which a seeder checks its files and reports the result."""


class TrackersReplaced(Exception):
    """The successful end of a request that has added no task, because an existing one has taken over its torrent's trackers."""

    def __init__(self, task_id: str) -> None:
        self.task_id = task_id


@dataclass(frozen=True)
class Submissions:
    """Accepts new tasks and changes of tasks."""

    replica: Replica
    local_node: LocalNode
    clock: Clock
    credentials: CredentialStore
    documents: Documents
    check_copies: Callable[[Task], Awaitable[None]]
    """Makes the nodes verify that they still have a task's files (`TaskFiles.refresh`)."""
    localhost_permits: LocalhostPermits | None = None
    """The permissions for links to this machine; None if such links need no permission."""
    logins: RememberedLogins | None = None
    really_seeds: Callable[[Task], bool] = lambda task: False
    """Returns whether a node reports that it seeds the task."""
    has_dht: Callable[[str], bool] = lambda node: False
    """Returns whether the node with this id is known to have its DHT on."""

    async def submit(self, create: TaskCreate, key: str | None, *, task_id: str = "", by_owner: bool = False) -> str:
        """Submit a task, and return its id once it is committed.

        Raises `Duplicate`, with the other task's id, if another task downloads the same file, and `TrackersReplaced`.

        Args:
            key: The request's Idempotency-Key. Repeating a request with the same key returns the same task.
            task_id: An unused id for the task; by default, one is generated.
            by_owner: Whether the request comes from this node's owner, whose links may lead to this machine.
        """
        spec = await self._with_document(create) or self.validate(create)
        await self._catch_up()
        await self._end_lost_seeds(spec)
        await self._replace_trackers(spec, force=create.force)
        task_id = task_id or (token_hex(8) if key is None else self._id_of(key))
        submit = self._command(task_id, spec, create, key)
        await self._refresh_duplicates([submit])
        [outcome] = await self.replica.propose(await self._permitted([submit], by_owner))
        if isinstance(outcome, Refusal):
            raise _refused(outcome)
        return task_id

    async def submit_from_rpc(
        self, create: TaskCreate, task_id: str, paths: ClientPaths | None, repeats: Task | None
    ) -> list[str]:
        """Submit the download of an aria2 client, and return the ids of its tasks.

        An uploaded Metalink becomes one task for each of its files.

        Args:
            task_id: An unused id for the first task.
            paths: The folder and the file name as the client has spelled them.
            repeats: The existing task from which `create` has taken its secrets, if any.
        """
        spec = await self._with_document(create, is_strict=False) or self.validate(create, repeats)
        spec = msgspec.structs.replace(spec, from_rpc=True, client_paths=paths)
        if paths:
            task_validation.validate_size(spec)
        specs = (
            await self.documents.split_metalink(spec, self.credentials.decrypt(spec).options)
            if create.metalink
            else [spec]
        )
        await self._catch_up()
        await self._end_lost_seeds(spec)
        ids = [task_id, *_ids(len(specs))][: len(specs)]
        submits = [self._command(part_id, part, create, None) for part_id, part in zip(ids, specs, strict=True)]
        if submits and (refusal := next(filter(None, await self.replica.propose(submits)), None)):
            raise _refused(refusal)
        return ids

    async def submit_all(
        self, creates: Sequence[TaskCreate], key: str | None, *, by_owner: bool = False
    ) -> BatchResult:
        """Submit several tasks, and return which were accepted and which refused, once they are committed.

        If two tasks of the batch download the same file, the first is accepted.
        """
        result = await self._submit_batch([(0, create) for create in creates], key, field="tasks", by_owner=by_owner)
        return _within_budget(result)

    async def import_list(self, request: ImportRequest, key: str | None) -> BatchResult:
        """Submit the tasks of a list of links or an aria2 input file.

        The request's `defaults` apply where the list has no value.
        """
        defaults = request.defaults
        if any(value is not None for value in (defaults.url, defaults.urls, defaults.torrent, defaults.metalink)):
            raise InvalidInput("input.links_in_defaults", field="defaults")
        entries, problems = await finish_in_thread(input_file.read, request.text, MAX_BATCH)
        shared = len(msgspec.json.encode(defaults))
        check_expanded((shared + len(msgspec.json.encode(entry._replace(skipped=[]))) for entry in entries), "text")
        broken = {problem.entry or -problem.line: problem for problem in reversed(problems)}
        items: list[tuple[int, _Item]] = []
        for entry in entries:
            if (problem := broken.pop(entry.line, None)) is not None:
                items.append((entry.line, InvalidInput(problem.message, field="text")))
            else:
                items.append((entry.line, partial(entry.to_task, defaults)))
        items += [(problem.line, InvalidInput(problem.message, field="text")) for problem in broken.values()]
        items.sort(key=lambda item: item[0])
        if not items:
            raise InvalidInput("input.empty_list", field="text")
        result = await self._submit_batch(items, key, field="text")
        skipped = {entry.line: entry.skipped for entry in entries}
        results = [msgspec.structs.replace(item, skipped=skipped.get(item.line, [])) for item in result.results]
        return _within_budget(msgspec.structs.replace(result, results=results))

    async def edit(self, task_id: str, patch: TaskPatch, paths: ClientPaths | None = None, *, login: str = "") -> None:
        """Change a task. Raises `InvalidTransition` if the task has ended, and `InvalidInput` for an invalid field.

        `paths` has the new folder and file name as an aria2 client has spelled them. `login` is a new `user:password` for the
        task's links.
        """
        for tries_left in reversed(range(EDIT_ATTEMPTS)):
            task = self.replica.state.tasks.get(task_id)
            if task is None:
                raise TaskNotFound("refused.no_task", id=task_id)
            spec = self.patched(task, patch, login)
            if spelled := paths or valid_paths(task.spec, spec):
                spec = msgspec.structs.replace(spec, client_paths=spelled)
                task_validation.validate_size(spec)
            size = await self._size_of(spec, task)
            try:
                await self.replica.change(Edit(task.id, spec, spec_hash(task.spec), size))
                return
            except Conflict:
                current = self.replica.state.tasks.get(task.id)
                if not tries_left or current is None or current.spec == task.spec:
                    raise

    async def refresh_copies(self, task_ids: Iterable[str]) -> None:
        """Make the nodes check that they still have the files of these tasks, and report those that a user has deleted.

        Only the first `MAX_REFRESHED` tasks that have files are checked.
        """
        tasks = (
            task for task in map(self.replica.state.tasks.get, task_ids) if task and (task.result or task.is_group)
        )
        if checks := list(map(self.check_copies, islice(tasks, MAX_REFRESHED))):
            await asyncio.gather(*checks)

    async def _refresh_duplicates(self, submits: Iterable[Submit]) -> None:
        """Check the files of existing tasks that new tasks would duplicate. A deleted file must not count as a duplicate."""
        state = self.replica.state
        specs = (submit.spec for submit in submits if submit.reject_duplicate)
        found = (
            islice(state.duplicates_of(spec, newest_first=True), MAX_SOURCES)
            for spec in islice(specs, 10 * MAX_REFRESHED)
        )
        await self.refresh_copies(task.id for tasks in found for task in tasks)

    def request_of(self, task: Task) -> TaskSpec:
        """Return the task's spec with its passwords decrypted. The result must never appear in a response."""
        return self.credentials.decrypt(task.spec)

    async def relink(self, task: Task, request: RelinkRequest, *, by_admin: bool) -> None:
        """Give a task another link to the same file.

        A new link gets the task's stored secrets only if an admin asks (`by_admin`), and only on the same server. Anybody
        else could point the link at a private page on that server, and read the response.
        """
        refuse_group(task)
        urls, headers = task_validation.validate_links(urls_of(request), request.headers, task.spec)
        # The links may come from `request_of`, so only those that the task doesn't have count as entered.
        known = self.request_of(task).urls
        entered = TaskSpec(urls=tuple(url for url in urls if url not in known), headers=headers or ())

        def command() -> Relink:
            current = self.replica.state.tasks.get(task.id, task)
            old = self.request_of(current)
            drops_secrets = not by_admin and not set(urls) <= set(old.urls)
            spec = with_links(old, urls, drops_secrets=drops_secrets)
            spec = msgspec.structs.replace(spec, headers=spec.headers if headers is None else headers, document=None)
            stored = self._encrypt(spec, current, entered)
            task_validation.validate_size(stored)
            return Relink(task.id, stored.urls, stored.headers, spec_hash(current.spec), drops_secrets)

        await self.replica.change_current(command)

    async def trust(self, task: Task, request: TrustRequest) -> None:
        """Give a new login to a task that has failed or waits for a remembered login, or to a group for its next sync.

        It may also be sent to the additional hosts that the request names.
        """
        protocols = {"ftp" if url.lower().startswith(("ftp:", "sftp:")) else "http" for url in task.spec.urls}
        # A named list has no link of its own, and its entries may use any protocol.
        protocols = protocols or {"ftp", "http"}
        given = {"user": request.user, "passwd": request.password}
        login = {
            f"{protocol}-{name}": value for protocol in sorted(protocols) for name, value in given.items() if value
        }
        if not (login or request.headers):
            raise InvalidInput("input.no_login", field="user")
        entered = TaskSpec(urls=(), options=login, headers=tuple(request.headers))

        def command() -> Retry | Edit:
            current = self.replica.state.tasks.get(task.id, task)
            own_login = EMPTY_SPEC if self._gets_remembered(current, request) else entered
            spec = with_trusted_hosts(self.request_of(current), request.hosts, own_login)
            _check_route(self.request_of(current), spec)
            task_validation.check_before_download(
                task.id, msgspec.structs.replace(spec, urls=spec.urls or (PLACEHOLDER,))
            )
            task_validation.validate_size(spec)
            must_restart = current.state in INACTIVE or not (current.is_group or awaited_login(current))
            change = Retry if must_restart else Edit
            return change(task.id, self._to_store(spec, current), spec_hash(current.spec))

        await self.replica.change_current(command)

    def _gets_remembered(self, task: Task, request: TrustRequest) -> bool:
        """Return whether the task needs no copy of this login, because it is the one that its requests would get anyway."""
        # Anybody but an admin could use the answer to guess the remembered password.
        if not (self.logins and IS_TRUSTED.get() and self.logins.spec_of(task).may_use_logins) or request.hosts:
            return False
        # A task that has failed without a login of its own has not got the remembered one, for example after a redirect.
        if task.state is TaskState.FAILED and not secret_fields(task.spec):
            return False
        entered = request.user, request.password, request.headers
        logins = [self.logins.find(url) for url in task.spec.urls]
        is_same = all(login and (login.user, login.password, login.headers) == entered for login in logins)
        return bool(logins) and is_same and has_same_route(task.spec, EMPTY_SPEC)

    # -- inside -------------------------------------------------------------------------------------------------

    async def _submit_batch(
        self,
        items: Sequence[tuple[int, _Item]],
        key: str | None,
        *,
        field: str,
        by_owner: bool = False,
    ) -> BatchResult:
        """Validate and submit the tasks of a batch. Each item is paired with its line in the list, or with 0.

        `field` is the field of the request that an error about the whole batch names.
        """
        if len(items) > MAX_BATCH:
            raise InvalidInput("request.many_tasks", most=MAX_BATCH, n=len(items), field=field)
        await self._catch_up()
        results, submits = await self._validate_batch(items, key, field)
        await self._refresh_duplicates(submits.values())
        commands = await self._permitted(list(submits.values()), by_owner)
        outcomes = await self.replica.propose_many(commands, at_once=MAX_IN_FLIGHT)
        for position, outcome in zip(submits, outcomes, strict=True):
            if isinstance(outcome, Refusal):
                results[position] = BatchItem(problem=problem_of(_refused(outcome)), line=results[position].line)
        refused = sum(item.problem is not None for item in results)
        state = self.replica.state
        added = (state.tasks[item.id] for item in results if item.id and item.id in state.tasks)
        warning = next(filter(None, (proxy_warning(state, task) for task in added)), "")
        return BatchResult(
            accepted=len(results) - refused,
            refused=refused,
            results=results,
            warning=to_text(warning),
            warning_code=warning,
        )

    async def _validate_batch(
        self, items: Sequence[tuple[int, _Item]], key: str | None, field: str
    ) -> tuple[list[BatchItem], dict[int, Submit]]:
        """Return a result for each item, and the commands for the valid ones by position."""
        results: list[BatchItem] = []
        submits: dict[int, Submit] = {}
        room, budget = MAX_REQUEST_BYTES, ResponseBudget()
        async for position, (line, item) in in_turns(enumerate(items)):
            if position % CHUNK_SIZE == 0:
                ids = _ids(CHUNK_SIZE)
            task_id = ids[position % CHUNK_SIZE] if key is None else self._id_of(f"{key}\n{position}")
            try:
                if isinstance(item, InvalidInput):
                    raise item
                create = item if isinstance(item, TaskCreate) else item()
                spec = await self._with_document(create) or self.validate(create)
                await self._end_lost_seeds(spec)
                await self._replace_trackers(spec, force=create.force)
                submits[position] = self._command(task_id, spec, create, key)
            except UnconfirmedNodes:
                raise  # The client asks its user, and sends the whole request again.
            except TrackersReplaced as replaced:
                results.append(BatchItem(id=replaced.task_id, line=line, replaced_trackers=True))
                continue
            except AriaClusterError as error:
                # The errors must fit into the response: a huge, invalid default would be quoted once for each task.
                if not budget.admit((error.message, error.field)):
                    detail = problem_of(error).detail
                    raise PayloadTooLarge("request.many_problems", problem=detail, field=field) from None
                results.append(BatchItem(problem=problem_of(error), line=line))
                continue
            room -= spec_size(spec)
            if room < 0:
                raise _too_large(field)
            results.append(BatchItem(id=task_id, line=line))
        return results, submits

    async def _end_lost_seeds(self, spec: TaskSpec) -> None:
        """Stop the tasks that wait to seed this torrent but have lost its files, so that it can be downloaded again."""
        link = spec.urls[0]
        task_ids = self.replica.state.torrents.get(info_hash_of(link) if link[:7].lower() == "magnet:" else "")
        if not (seeding := [task_id for task_id in task_ids or () if task_id in self.replica.state.seeding]):
            return
        await self.refresh_copies(seeding)

        def without_files() -> list[Task]:
            state = self.replica.state
            tasks = (state.tasks[task_id] for task_id in seeding if task_id in state.seeding)
            return [task for task in tasks if not copies_with_files(task, folders_of(state.members))]

        # Files that were only moved go on seeding. Their seeder finds that out once their copy is recorded as missing.
        if any(map(self.really_seeds, without_files())):
            await asyncio.sleep(SEEDER_CHECK_S)
        if lost := [StopSeeding(task.id) for task in without_files() if not self.really_seeds(task)]:
            await self.replica.propose(lost)

    async def _replace_trackers(self, spec: TaskSpec, *, force: bool) -> None:
        """If a task has the uploaded private torrent with other trackers, replace these and raise `TrackersReplaced`."""
        if spec.document is None or not spec.document.has_secrets:
            return
        await self.refresh_copies(task.id for task in islice(self.replica.state.duplicates_of(spec), MAX_SOURCES))
        state = self.replica.state
        if task := outdated_task(state, spec.document, blocking_duplicates(state, spec), force=force):
            edited = msgspec.structs.replace(task.spec, document=spec.document)
            await self.replica.change(Edit(task.id, edited, spec_hash(task.spec)))
            raise TrackersReplaced(task.id)

    async def _permitted(self, submits: list[Submit], by_owner: bool) -> list[Submit]:
        return await self.localhost_permits.permit(submits) if by_owner and self.localhost_permits else submits

    def _command(self, task_id: str, spec: TaskSpec, create: TaskCreate, key: str | None) -> Submit:
        return Submit(
            task_id,
            spec,
            paused=create.paused,
            reject_duplicate=not create.force,
            request_hash=0 if key is None else _request_hash(create, key),
            resolve_delivery=True,
        )

    async def _with_document(self, create: TaskCreate, *, is_strict: bool = True) -> TaskSpec | None:
        """Store the request's uploaded torrent or Metalink on a majority of the nodes, and return the validated spec.

        Return None if the request has no upload.
        """
        given = {"torrent": create.torrent, "metalink": create.metalink}
        uploads = {kind: text for kind, text in given.items() if text is not None}
        if not uploads:
            return None
        if len(uploads) + (create.url is not None) + (create.urls is not None) > 1:
            raise InvalidInput("input.one_source", field=next(iter(uploads)))
        if create.out is not None or "out" in create.options:
            raise InvalidInput("input.own_names", field="out")
        # Validate everything else before the document is sent to other nodes.
        spec = self.validate(msgspec.structs.replace(create, urls=[PLACEHOLDER]))
        [(kind, text)] = uploads.items()
        await self._catch_up()
        document = await self.documents.add(kind, text, spec.options, is_strict=is_strict)
        if document.has_secrets:
            self.credentials.check_storing()
        return msgspec.structs.replace(spec, urls=(document.link,), document=document)

    def validate(self, create: TaskCreate, repeats: Task | None = None) -> TaskSpec:
        """Validate a request, and return the task's spec with encrypted secrets.

        `repeats` is the existing task from which the request has taken its secrets, if any.
        """
        options: dict[str, Any] = {name: getattr(create, name) for name in SPEC_FIELDS}
        options["not_before"] = _to_ms(create.not_before)
        options["deliver_to"] = resolve_here(create.deliver_to, self.local_node.member)
        now = self.clock.now() if self.replica.knows_time.is_set() else 0
        urls = [to_content_link(url, self.replica.state.settings.hf_endpoint) for url in urls_of(create)]
        spec = task_validation.validate_task(urls=urls, now=now, **options)
        self._check_magnet(spec)
        stored = self._encrypt(spec, repeats)
        # The size is limited because the whole task must fit into one log entry when it is imported into a cluster later.
        task_validation.validate_size(stored)
        return stored

    def _check_magnet(self, spec: TaskSpec) -> None:
        """Raise `InvalidInput` for a private magnet link that a suitable node would refuse; see `BitTorrentGate`."""
        if spec.urls[0] == PLACEHOLDER or not is_private_magnet(spec.urls[0], spec.options):
            return
        state = self.replica.state
        suitable = (member for member in state.members.values() if member.may_run(spec.node, spec.tags.items()))
        nodes = [member.id for member in suitable if state.settings.is_torrent_node(member)]
        if any(map(self.has_dht, nodes)):
            raise InvalidInput("input.private_magnet", field="url")

    def _encrypt(self, spec: TaskSpec, source: Task | None, entered: TaskSpec = EMPTY_SPEC) -> TaskSpec:
        """Return a new or changed spec with its secrets encrypted, as it is stored.

        `source` is the task from which the spec has inherited secrets, and `entered` is the part of the spec that the request
        itself contains. Raises `InvalidInput` if the spec would let others read the inherited secrets.
        """
        if source is not None:
            check_inherited(spec, self.request_of(source), entered)
        return self._to_store(spec, source)

    def _to_store(self, spec: TaskSpec, source: Task | None) -> TaskSpec:
        """Return the spec with all its secrets encrypted. Raises `Conflict` if an older node could not decrypt them."""
        stored, state = self.credentials.encrypt(spec), self.replica.state
        if spec.group or (with_keys := self.credentials.encrypt_path_keys(stored)) is stored:
            return stored
        # If version 0.1.0 has stored these links, they keep their form, because duplicates are recognized by it.
        known = chain([source] if source else [], islice(state.duplicates_of(stored), MAX_SOURCES))
        if any(task.spec.urls == stored.urls for task in known):
            return stored
        if older := [node.name for node in state.members.values() if node.command_version < PATH_KEYS_SINCE]:
            raise Conflict("input.passkey_old_nodes", nodes=sorted(older))
        task_validation.validate_size(with_keys)
        return with_keys

    def patched(self, task: Task, patch: TaskPatch, login: str = "") -> TaskSpec:
        """Return the spec that an edit would give the task, without changing anything. Raises `InvalidInput`.

        `login` is a new `user:password` for the task's links.
        """
        old = self.credentials.decrypt(task.spec)
        options: dict[str, Any] = {name: getattr(old, name) for name in SPEC_FIELDS}
        options |= {"priority": old.priority.name, "max_attempts": old.max_attempts or None}
        for name in SPEC_FIELDS:
            if (value := getattr(patch, name)) is not UNSET:
                options[name] = _merged(options[name], value) if isinstance(value, dict) else value
        if patch.headers is not UNSET:
            options["headers"] = restore_headers(
                patch.headers, (*old.options.get("header", "").splitlines(), *old.headers)
            )
        if patch.not_before is not UNSET:
            options["not_before"] = _to_ms(patch.not_before)
        if patch.deliver_to is not UNSET:
            options["deliver_to"] = resolve_here(patch.deliver_to, self.local_node.member)
        spec = task_validation.validate_task(
            urls=[PLACEHOLDER] if old.document or not old.urls else old.urls,
            now=self.clock.now(),
            **options,
        )
        if old.document is not None and spec.out is not None:
            raise InvalidInput("input.own_names", field="out")
        if task.is_group:
            _check_group_edit(old, spec)
        if spec.node != old.node:
            check_pin(spec.node, self.replica.state.members.values())
        if spec.deliver_to != old.deliver_to:
            check_target(spec.deliver_to, self.replica.state.members.values())
        spec = msgspec.structs.replace(
            spec,
            urls=tuple(with_login(url, login) for url in old.urls) if login else old.urls,
            document=old.document,
            from_rpc=old.from_rpc,
            group=old.group,
            sync_schedule=patched_schedule(old, patch),
        )
        entered = TaskSpec(
            urls=(f"//{login}@",),
            headers=() if patch.headers is UNSET else tuple(patch.headers),
            options={key: value for key, value in spec.options.items() if key in (patch.options or ())},
        )
        stored = self._encrypt(spec, task, entered)
        return stored if login else msgspec.structs.replace(stored, urls=task.spec.urls)

    async def _size_of(self, new: TaskSpec, task: Task) -> int | None:
        """Return the task's size in bytes after an edit that selects other files; None if the size doesn't change.

        The size is 0 if it is unknown until aria2 reports it.
        """
        if file_selection.same_selection(new.options, task.spec.options):
            return None
        if document := task.torrent or new.document:
            return await self.documents.size_of(document, new.options, is_strict=not new.from_rpc)
        return 0 if task_validation.has_document_link(new) else None

    async def _catch_up(self) -> None:
        """Wait for this node's copy of the state to catch up, if the node knows that it is behind.

        Task ids depend on the merged clusters, and uploads depend on the voters. During an import, not even the log has all
        settings and members.
        """
        if self.replica.stale:
            await self.replica.sync_for_write(fall_back=True)

    def _id_of(self, key: str) -> str:
        """Derive a task id from an Idempotency-Key, so that keys needn't be stored.

        If the key has been used in a cluster that was merged into this one, the id from that cluster is returned.
        """
        state, membership = self.replica.state, self.local_node.membership
        clusters = (membership.cluster_id if membership else "", *state.merged_clusters)
        ids = [hashlib.sha256(f"{cluster}\n{key}".encode()).hexdigest()[:16] for cluster in clusters]
        return next((known for known in ids if known in state.tasks or known in state.removed_ids), ids[0])


def check_expanded(sizes: Iterable[int], field: str) -> None:
    """Raise `PayloadTooLarge` if a request is too large once its shared values are copied into each task.

    `sizes` has the resulting bytes of each task.
    """
    if any(total > MAX_EXPANDED_BYTES for total in accumulate(sizes)):
        raise _too_large(field)


def refuse_group(task: Task) -> None:
    """Raise `InvalidTransition` if the task is a group. Actions that only make sense for a single link call this."""
    if task.is_group:
        raise InvalidTransition("group.is_group", id=task.id, name=name_of(task))


def patched_schedule(spec: TaskSpec, patch: TaskPatch) -> SyncSchedule | None:
    """Return the `sync_schedule` that an edit gives a task. Raises `InvalidInput`."""
    old = spec.sync_schedule or SyncSchedule(0)
    interval_s = old.interval_s if patch.sync_every is UNSET else patch.sync_every
    if not interval_s:
        if patch.sync_replaces and patch.sync_every is UNSET:
            raise InvalidInput("sync.no_interval", field="sync_replaces")
        return None
    if not (spec.group and spec.urls):
        raise InvalidInput("sync.no_folder", field="sync_every")
    if spec.group.is_for_hub_mirror:
        raise InvalidInput("sync.hub_mirror", field="sync_every")
    if not MIN_SYNC_INTERVAL_S <= interval_s <= MAX_SYNC_INTERVAL_S:
        raise InvalidInput("sync.bad_interval", field="sync_every")
    if patch.sync_replaces is UNSET:
        return msgspec.structs.replace(old, interval_s=interval_s)
    return SyncSchedule(interval_s).with_replaces(patch.sync_replaces, may_move_users_files=IS_TRUSTED.get())


def _check_group_edit(old: TaskSpec, new: TaskSpec) -> None:
    for name in ("dir", "out", "checksum"):
        if getattr(old, name) != getattr(new, name):
            raise InvalidInput("group.fixed_field", name=name, field=name)
    _check_route(old, new)


def _check_route(old: TaskSpec, new: TaskSpec) -> None:
    """Raise `InvalidInput` if an edit gives another proxy or more trusted hosts to a group whose listing has secrets.

    Such an edit requires the secrets to be entered again, which is impossible for those in a listing.
    """
    if old.group and old.group.listing.has_secrets and not has_same_route(old, new):
        raise InvalidInput("group.fixed_route", field="options")


def valid_paths(old: TaskSpec, new: TaskSpec) -> ClientPaths | None:
    """Return what remains true, after an edit, of the folder and file name as an aria2 client has spelled them."""
    if (paths := old.client_paths) and new.dir != old.dir:
        return ClientPaths(root=paths.root)
    return msgspec.structs.replace(paths, out="") if paths and new.out != old.out else paths


def _too_large(field: str) -> PayloadTooLarge:
    return PayloadTooLarge("request.large_tasks", size=format_size(MAX_REQUEST_BYTES), field=field)


def _within_budget(result: BatchResult) -> BatchResult:
    """Return the result of a batch without the explanations that don't fit into the response.

    The tasks have been added already, so every item keeps at least its id or its error code.
    """
    budget = ResponseBudget(reserved=len(result.results) * SHORT_ITEM_BYTES)

    def shorten(item: BatchItem) -> BatchItem:
        problem = item.problem and msgspec.structs.replace(
            item.problem, detail=item.problem.title, detail_code="", detail_values={}, field=None
        )
        return BatchItem(id=item.id, problem=problem, line=item.line)

    results = [item if budget.admit(item) else shorten(item) for item in result.results]
    return msgspec.structs.replace(result, results=results)


def _request_hash(create: TaskCreate, key: str) -> int:
    """Return a hash of the request, to recognize a repetition with the same Idempotency-Key.

    The hash includes the key, which isn't stored, so that it doesn't help anybody to guess the request's passwords.
    """
    request = msgspec.json.encode((key, create), order="deterministic")
    return int.from_bytes(hashlib.blake2b(request, digest_size=7).digest())


def _to_ms(when: datetime | None) -> int:
    """Return a time in ms since the epoch; 0 if there is none."""
    return 0 if when is None else max(0, round(when.timestamp() * 1000))


def _ids(count: int) -> list[str]:
    """Return `count` random task ids. Generating many at once is much faster than one at a time."""
    digits = token_hex(8 * count)
    return [digits[start : start + 16] for start in range(0, len(digits), 16)]


def urls_of(request: TaskCreate | RelinkRequest) -> list[str]:
    """Return the links of one file from `url` or `urls`."""
    if request.urls is not None and request.url is None:
        return request.urls
    if request.url is not None and request.urls is None:
        return [request.url]
    raise InvalidInput("input.url_or_urls", field="url")


def _merged(old: Mapping[str, Any], patch: Mapping[str, Any]) -> dict[str, Any]:
    """Return `old` updated with `patch`, as in a JSON merge patch (RFC 7396): a null value removes its key."""
    merged = {**old, **patch}
    return {name: value for name, value in merged.items() if value is not None}


def _refused(refusal: Refusal) -> AriaClusterError:
    """Convert the refusal of a new task to an error."""
    error = by_code(refusal.code)
    if error is TaskExists:
        return Conflict("request.key_used")
    if error is TaskRemoved:
        return Conflict("request.key_removed")
    if refusal.task:
        return error("refused.duplicate_force", reason=refusal.detail, task=refusal.task)
    return error(refusal.detail, field=refusal.field or None)
