"""JSON Schemas of all formats, and the changes to them that would break an earlier release."""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from ariacluster_node.api.openapi import document
from ariacluster_node.cluster.peer_messages import Overview, ReportFrame
from ariacluster_node.extras.arrivals.run_queue import Arrival
from ariacluster_node.raft.store.snapshots import SnapshotMeta
from ariacluster_node.raft.store.wal_format import Change
from ariacluster_node.raft.transport.connection import Hello
from ariacluster_node.raft.transport.messages import Message
from ariacluster_node.standalone.local_changes import LocalChange
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.snapshot import Part
from ariacluster_node.storage.interface import Inventory
from ariacluster_node.storage.manifests import Manifest

Schema = dict[str, Any]

INTERNAL_FORMATS: dict[str, Any] = {
    "log record": Change,
    "log entry": Proposal,
    "snapshot header": SnapshotMeta,
    "snapshot part": Part,
    "manifest": Manifest,
    "standalone change": LocalChange,
    "arrival": Arrival,
    "raft hello": Hello,
    "raft message": Message,
    "heartbeat": ReportFrame,
    "overview": Overview,
    "file inventory": Inventory,
}


def current() -> Schema:
    """Return the schemas by name: `inputs` are read by a node, `outputs` by its clients. The rest are their definitions."""
    schemas, definitions = msgspec.json.schema_components(INTERNAL_FORMATS.values())
    inputs, api = dict(zip(INTERNAL_FORMATS, schemas, strict=True)), document()
    outputs: dict[str, Schema] = {}
    for path, operations in api["paths"].items():
        for method, operation in operations.items():
            name, parameters = f"{method.upper()} {path}", operation.get("parameters", [])
            inputs[name] = {
                "properties": {one["name"]: one["schema"] for one in sorted(parameters, key=lambda one: one["name"])},
                "required": [one["name"] for one in parameters if one.get("required")],
            }
            inputs |= _bodies(name, operation.get("requestBody", {}))
            for status, response in operation["responses"].items():
                outputs |= _bodies(f"{name} {status}", response)
    whole = {"inputs": inputs, "outputs": outputs, "$defs": definitions, "components": api["components"]}
    return dict(json.loads(msgspec.json.encode(whole), object_hook=_without_prose))


def _bodies(name: str, message: Schema) -> Schema:
    return {f"{name} {media_type}": body.get("schema", {}) for media_type, body in message.get("content", {}).items()}


def _without_prose(schema: Schema) -> Schema:
    return {key: value for key, value in schema.items() if not (key in ("title", "description") and type(value) is str)}


def breaking_changes(old: Schema, new: Schema) -> Iterator[str]:
    """Describe each difference between two results of `current` that is not a compatible addition."""
    for direction in ("inputs", "outputs"):
        comparison = _Comparison(old, new, is_input=direction == "inputs")
        for name, schema in old[direction].items():
            yield from comparison.compare(schema, new[direction].get(name), name)


class _Comparison(NamedTuple):
    old: Schema
    new: Schema
    is_input: bool
    references: frozenset[str] = frozenset()
    """The definitions that are being compared, so that a recursive one ends."""

    def compare(self, old: Schema, new: Schema | None, path: str) -> Iterator[str]:
        if new is None:
            yield f"{path} was removed"
            return
        # A value that equals its default is left out, so another default changes what was written.
        if "default" in old and without_additions(new.get("default"), old["default"]) != old["default"]:
            yield f"{path} has another default"
        if old.get("$ref") in self.references:
            return
        inner = self._replace(references=self.references | {old.get("$ref", "")})
        before, after = _alternatives(old, self.old), _alternatives(new, self.new)
        for kind, schema in before.items():
            if kind in after:
                yield from inner._compare_parts(schema, after[kind], f"{path}({kind})" if len(before) > 1 else path)
            else:
                yield f"{path} can no longer be {kind}"
        if not self.is_input and "null" in after.keys() - before.keys():
            yield f"{path} can now be null"

    def _compare_parts(self, old: Schema, new: Schema, path: str) -> Iterator[str]:
        before, after = _parts(old), _parts(new)
        for name, schema in before.items():
            yield from self.compare(schema, after.get(name), f"{path}.{name}")
        # Commands have hashes of encoded values, which depend on the order of the fields.
        if self.is_input and [name for name in before if name in after] != [name for name in after if name in before]:
            yield f"{path} has its fields in another order"
        reader, writer = (new, old) if self.is_input else (old, new)
        for name in sorted(set(reader.get("required", ())) - set(writer.get("required", ()))):
            yield f"{path}.{name} is {'now required' if self.is_input else 'now optional'}"
        if reader.get("minItems", 0) > writer.get("minItems", 0):
            yield f"{path} has another length"
        for value in old.get("enum", ()):
            if value not in new.get("enum", [value]):
                yield f"{path} can no longer be {value}"


def _alternatives(schema: Schema, root: Schema) -> dict[str, Schema]:
    """Return the members of a union by their tag or type. The names of classes are not part of any format."""
    if "$ref" in schema:
        target = root
        for name in schema["$ref"].split("/")[1:]:
            target = target[name]
        return _alternatives(target, root)
    if members := schema.get("anyOf") or schema.get("oneOf"):
        return {kind: one for member in members for kind, one in _alternatives(member, root).items()}
    tags = next(iter(_parts(schema).values()), {}).get("enum", ())
    return {str(tags[0] if len(tags) == 1 else schema.get("type", "enum" if "enum" in schema else "anything")): schema}


def _parts(schema: Schema) -> dict[str, Schema]:
    positions = {str(number): item for number, item in enumerate(schema.get("prefixItems", ()))}
    rest = schema.get("items", schema.get("additionalProperties"))
    others = {"*": rest} if isinstance(rest, dict) else {}
    return {**schema.get("properties", {}), **positions, **others}


def without_additions(new: Any, old: Any) -> Any:
    """Return the JSON value `new` with only those fields that `old` has, at any depth."""
    if isinstance(new, dict) and isinstance(old, dict):
        return {name: without_additions(new[name], value) for name, value in old.items() if name in new}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return list(map(without_additions, new, old, strict=True))
    return new
