"""Runs transcripts against a cluster state, the scheduler, model nodes, and a clock that only `wait` advances.

Each command is one call of `Stage.play`, which returns the lines below it. README.md lists the commands.
"""

import re
from collections.abc import Callable, Iterator

import msgspec

from ariacluster.domain import task_validation
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import Strategy
from ariacluster.domain.task_spec import Priority, spec_hash
from ariacluster.messages import to_text
from ariacluster.units import format_wait
from ariacluster_node.events.history_query import event_message
from ariacluster_node.peers.status_report import NodeView, Progress, StatusReport
from ariacluster_node.scheduler.decisions import candidates, decide
from ariacluster_node.scheduler.placement import explain
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Cancel,
    Command,
    Complete,
    Drain,
    Edit,
    Fail,
    HandoffDone,
    Move,
    Pause,
    Proposal,
    Refusal,
    Register,
    Relink,
    Remove,
    Resume,
    Retry,
    SetFileInfo,
    SetNodeLimits,
    Start,
    Submit,
    Undrain,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.worker.reconcile import DeleteStaging, ReportFailed
from tests.support.models.invariants import Witness
from tests.support.models.node import NodeModel, result_of

from .format import Named, Words, answer, download, format_changes, format_state, holds, pairs, parse, size, step, time

NODE_TIMEOUT = 20.0
OFFLINE_AFTER_S = 5.0

USER_ACTIONS: dict[str, type[Pause | Resume | Retry | Cancel | Remove]] = {
    "pause": Pause,
    "resume": Resume,
    "retry": Retry,
    "cancel": Cancel,
    "remove": Remove,
}


class Stage:
    """One new cluster. Every proposal goes through a `Witness`, so transcripts also check the invariants."""

    def __init__(self) -> None:
        self.state = ClusterState()
        self._witness = Witness(self.state)
        self._now = 1_000_000
        self._nodes: dict[str, NodeModel] = {}
        self._reports: dict[str, StatusReport] = {}
        self._last_seen: dict[str, int] = {}
        self._silent: set[str] = set()
        self._proposals = 0

    def play(self, line: str) -> list[str]:
        """Run `line` (without its `> `) and return the output."""
        words, named = parse(line)
        action = words.pop(0)
        if action.endswith(":"):
            return list(self._node_does(self._nodes[action[:-1]], words, named))
        if action in USER_ACTIONS:
            return self._propose(USER_ACTIONS[action](words[0]))
        handler: Callable[[Words, Named], list[str]] = getattr(self, f"_{action.replace('-', '_')}")
        return handler(words, named)

    # -- the cluster ----------------------------------------------------------------------------------------------

    def _node(self, words: Words, named: Named) -> list[str]:
        name = words[0]
        address = f"192.0.2.{len(self._nodes) + 1}"
        tags = pairs(named.get("tags", ""))
        slots = int(named.get("slots", "2"))
        member = Member(
            id=name, name=name, address=address, port=8000, raft_address=f"{address}:8002", slots=slots, own_tags=tags
        )
        self._nodes.setdefault(name, NodeModel(name, self.state))
        self._reconnect([name], {})
        return self._propose(Register(member)) + self._report(words, {"disk": "100GB", **named})

    def _report(self, words: Words, named: Named) -> list[str]:
        known = self._reports.get(words[0], StatusReport(node=words[0]))
        read: dict[str, object] = {"problem": named.get("problem", ""), "evacuate": "evacuate" in words}
        for name, field in (("disk", "disk_free"), ("speed", "peak_speed")):
            if name in named:
                read[field] = size(named[name])
        for name in ("completion_rate", "cpu"):
            if name in named:
                read[name] = float(named[name])
        if "progress" in named:
            read["tasks"] = dict(map(self._progress, named["progress"].split(",")))
        self._reports[words[0]] = msgspec.structs.replace(known, **read)
        return []

    def _progress(self, text: str) -> tuple[str, Progress]:
        """Parse `ID:600MB/700MB@10MB`: done, total, and speed per second."""
        task, _, rest = text.partition(":")
        done, total, speed = map(size, re.split("[/@]", rest))
        return task, Progress(attempt=self.state.tasks[task].attempt, completed=done, total=total, speed=speed)

    def _settings(self, words: Words, named: Named) -> list[str]:
        read: dict[str, object] = {}
        if "strategy" in named:
            read["strategy"] = Strategy(named["strategy"])
        if "connections" in named:
            read["origin_connections"] = int(named["connections"])
        if "limits" in named:
            read["origin_limits"] = {host: int(limit) for host, limit in pairs(named["limits"]).items()}
        if "min_free" in named:
            read["min_free"] = size(named["min_free"])
        return self._propose(UpdateSettings(msgspec.structs.replace(self.state.settings, **read)))

    def _drain(self, words: Words, named: Named) -> list[str]:
        return self._propose(Drain(words[0], self._now + time(named.get("for", "0s"))))

    def _undrain(self, words: Words, named: Named) -> list[str]:
        return self._propose(Undrain(words[0]))

    def _limit(self, words: Words, named: Named) -> list[str]:
        return self._propose(SetNodeLimits(words[0], NodeLimits(slots=int(named["slots"]))))

    def _origins(self, words: Words, named: Named) -> list[str]:
        """Show the holds and the granted connections of each origin."""
        known = [
            f"{origin}: on hold for {format_wait((hold.until - self._now) / 1000)}, throttled {hold.consecutive_failures} times"
            for origin, hold in sorted(self.state.holds.items())
            if hold.until > self._now
        ]
        known += [
            f"{origin}: {node} cannot reach it, next try in {format_wait((outage.until - self._now) / 1000)}"
            for origin, outages in sorted(self.state.outages.items())
            for node, outage in sorted(outages.items())
            if outage.until > self._now
        ]
        used = sorted({origin for row in self.state.tasks.values() for origin in origins_of(row.spec)})
        known += [f"{origin}: {n} connections" for origin in used if (n := self.state.connections_to(origin))]
        return known or ["no origin in use"]

    def _remove_node(self, words: Words, named: Named) -> list[str]:
        return self._propose(Unregister(words[0]))

    def _stop(self, words: Words, named: Named) -> list[str]:
        """Shut the nodes down, with a final report."""
        for name in words:
            self._reports[name] = msgspec.structs.replace(self._reports[name], stopping=True)
        return self._silence(words, named)

    def _silence(self, words: Words, named: Named) -> list[str]:
        self._silent.update(words)
        return []

    def _reconnect(self, words: Words, named: Named) -> list[str]:
        self._silent.difference_update(words)
        for name in words:
            if name in self._reports:
                uptime = float(named.get("uptime", "1"))
                self._reports[name] = msgspec.structs.replace(self._reports[name], stopping=False, uptime=uptime)
        self._last_seen.update(dict.fromkeys(words, self._now))
        return []

    def _new_leader(self, words: Words, named: Named) -> list[str]:
        """Change the leader. It only has reports from nodes that are not silent."""
        self._last_seen = {name: self._now for name in self._nodes if name not in self._silent}
        return []

    def _wait(self, words: Words, named: Named) -> list[str]:
        self._now += time(words[0])
        self._last_seen.update({name: self._now for name in self._last_seen if name not in self._silent})
        return []

    def _views(self) -> list[NodeView]:
        return [self._view(member) for member in self.state.members.values()]

    def _view(self, member: Member) -> NodeView:
        received = self._last_seen.get(member.id)
        silent = None if received is None else (self._now - received) / 1000
        online = silent is not None and silent < OFFLINE_AFTER_S
        report = self._reports.get(member.id) if received is not None else None
        vanished = not online and report is not None and not report.stopping
        return NodeView(member=member, report=report, silent_for=silent, online=online, vanished=vanished)

    # -- user commands --------------------------------------------------------------------------------------------

    def _submit(self, words: Words, named: Named) -> list[str]:
        task = words[0]
        try:
            spec = task_validation.validate_task(
                urls=named.get("url", f"http://origin.example/{task}").split(","),
                out=named.get("out"),
                dir=named.get("dir", ""),
                options=pairs(named.get("options", "")),
                headers=[named["header"]] if "header" in named else [],
                checksum=named.get("checksum"),
                priority=named.get("priority", "normal"),
                tags=pairs(named.get("tags", "")),
                prefer_tags=pairs(named.get("prefer", "")),
                node=named.get("node"),
                max_attempts=int(named.get("max_attempts", "5")),
                not_before=self._now + time(named["in"]) if "in" in named else 0,
                now=self._now,
            )
        except InvalidInput as error:
            return [f"refused ({error.code}, {error.field}): {error.detail}"]
        known = self._propose(Submit(task, spec, paused="paused" in words, reject_duplicate="unique" in words))
        return known + (self._size([task], named) if "size" in named else [])

    def _size(self, words: Words, named: Named) -> list[str]:
        """Report the size from the origin."""
        return self._propose(SetFileInfo(words[0], size(named["size"]), named.get("etag", "")))

    def _relink(self, words: Words, named: Named) -> list[str]:
        row = self.state.tasks[words[0]]
        headers = [named["header"]] if "header" in named else None
        try:
            links = task_validation.validate_links(named["url"].split(","), headers, row.spec)
        except InvalidInput as error:
            return [f"refused ({error.code}, {error.field}): {error.detail}"]
        return self._propose(Relink(row.id, *links))

    def _edit(self, words: Words, named: Named) -> list[str]:
        """Change `priority`, `options`, `node`, `out` or `tags`."""
        row = self.state.tasks[words[0]]
        given: dict[str, object] = {name: named[name] for name in ("node", "out") if name in named}
        given |= {name: pairs(named[name]) for name in ("options", "tags") if name in named}
        if "priority" in named:
            given["priority"] = Priority[named["priority"].upper()]
        return self._propose(Edit(row.id, msgspec.structs.replace(row.spec, **given), spec_hash(row.spec)))

    def _history(self, words: Words, named: Named) -> list[str]:
        """Show the latest history entries."""
        return [to_text(event_message(entry)) for entry in list(self.state.history.entries)[-int(words[0]) :]]

    def _move(self, words: Words, named: Named) -> list[str]:
        row = self.state.tasks[words[0]]
        reason = f"{words[1]} was chosen by a user."
        return self._propose(
            Move(row.id, row.attempt + 1, words[1], reason, row.connections, transfer="empty" not in words)
        )

    def _why(self, words: Words, named: Named) -> list[str]:
        row = self.state.tasks[words[0]]
        return [to_text(explain(self.state, row, candidates(self.state, self._views()), self._now))]

    def _failures(self, words: Words, named: Named) -> list[str]:
        row = self.state.tasks[words[0]]
        return [f"attempt {f.attempt} on {f.node} ({f.kind}): {to_text(f.message)}" for f in row.failures] or [
            "no failures"
        ]

    def _tasks(self, words: Words, named: Named) -> list[str]:
        rows = [self.state.tasks[task_id] for task_id in self.state.order.values()]
        return [f"{row.id}: {format_state(row)}" for row in rows] or ["no tasks"]

    def _again(self, words: Words, named: Named) -> list[str]:
        """Apply the last proposal again."""
        applied = self._witness.apply(self._witness.log[-1])
        return [*map(answer, applied.outcomes), *format_changes(applied.changes, self._now)] or ["nothing changed"]

    def _dispatch(self, words: Words, named: Named) -> list[str]:
        known: list[str] = []
        while commands := decide(self.state, self._views(), self._now, node_timeout=NODE_TIMEOUT):
            known += self._propose(*commands)
        return known or ["nothing to decide"]

    # -- a node ---------------------------------------------------------------------------------------------------

    def _node_does(self, node: NodeModel, words: Words, named: Named) -> Iterator[str]:
        match words:
            case ["work"]:
                yield from self._work(node, named.get("crash-after"))
            case ["work", "unreported"]:
                yield from self._work(node, None, unreported=True)
            case ["aria2", "dies"]:
                node.crash_aria2()
            case ["bytes", task]:
                node.transfer_ends(task)
            case ["aria2", task, status]:
                node.set_download(task, download(task, status, named, self.state.tasks[task].spec.urls[0]))
            case ["has"]:
                yield from holds(node)
            case ["report", what, task]:
                assert "attempt" in named or self.state.tasks[task].node == node.id, f"{task} is not at {node.id}"
                for _ in range(int(named.get("times", "1")) - 1):
                    self._propose(self._attempt_report(what, task, named))
                    self._wait(["450s"], {})
                    self._dispatch([], {})
                yield from self._propose(self._attempt_report(what, task, named))

    def _attempt_report(self, what: str, task: str, named: Named) -> Command:
        """Report on an attempt (`attempt=`, by default the current one) without using the node model."""
        row = self.state.tasks[task]
        attempt = int(named.get("attempt", row.attempt))
        match what:
            case "start":
                return Start(task, attempt, size(named.get("size", "0MB")))
            case "handoff":
                return HandoffDone(task, attempt)
            case "complete":
                return Complete(task, attempt, result_of(row, size(named.get("size", "700MB"))))
        model = NodeModel("", self.state)
        fail = model.perform(
            ReportFailed(row, download(task, "error", named, row.spec.urls[0])),
            jitter=float(named.get("jitter", "0.5")),
        )
        assert isinstance(fail, Fail)
        return msgspec.structs.replace(fail, attempt=attempt)

    def _work(self, node: NodeModel, crash_after: str | None, *, unreported: bool = False) -> Iterator[str]:
        """Run plans until one is empty.

        A crash happens before the plan's results are reported, and kills aria2c too. `unreported` runs one plan and loses
        its report.
        """
        idle = True
        self._hold(node)
        while actions := node.plan():
            idle = False
            changes: list[Command] = []
            emptied: set[str] = set()
            for action in actions:
                yield f"plan: {step(action, node, emptied)}"
                if isinstance(action, DeleteStaging):
                    emptied.add(action.task_id)
                if (known := node.perform(action)) is not None:
                    changes.append(known)
                if crash_after == type(action).__name__:
                    node.crash_aria2()
                    yield "it crashes"
                    return
            if unreported:
                yield "the report is lost"
                return
            if changes:
                yield from self._propose(*changes)
        if idle:
            yield "plan: nothing to do"

    def _hold(self, node: NodeModel) -> None:
        """Mark the tasks whose origin is on hold."""
        held = {origin for origin, hold in self.state.holds.items() if hold.until > self._now}
        node.held = {row.id for row in self.state.assigned_to(node.id) if held.intersection(origins_of(row.spec))}

    def _propose(self, *commands: Command) -> list[str]:
        """Propose the commands. Return the refusals, then the changed tasks."""
        self._proposals += 1
        proposal = Proposal(id=str(self._proposals), at=self._now, node="stage", commands=commands)
        applied = self._witness.apply(proposal)
        refused = [answer(outcome) for outcome in applied.outcomes if isinstance(outcome, Refusal)]
        return refused + format_changes(applied.changes, self._now)
