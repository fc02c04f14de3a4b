"""Each fake can be called like its interface. The other modules of this folder compare what both do."""

import inspect
import pkgutil
from annotationlib import Format
from importlib import import_module
from typing import get_protocol_members, is_protocol

import pytest

from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.discovered_nodes import Discovery
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.report_stream import ReportStream
from ariacluster_node.events.notification_sender import NotificationSender
from ariacluster_node.gateway.interface import SmallFileClient
from ariacluster_node.gateway.origin_probe import OriginProbe
from ariacluster_node.raft.interface import Consensus
from ariacluster_node.sources.interface import Lister
from ariacluster_node.storage.interface import DownloadStorage, Incoming, Source
from ariacluster_node.system.clock import MachineClock
from ariacluster_node.system.locality import Locality
from ariacluster_node.system.machine import Machine
from tests.support import fakes

INTERFACES = {
    "FakeClock": MachineClock,
    "FakeConsensus": Consensus,
    "FakeDiscovery": Discovery,
    "FakeDownloadStorage": DownloadStorage,
    "FakeDownloader": Downloader,
    "FakeLister": Lister,
    "FakeLocality": Locality,
    "FakeMachine": Machine,
    "FakeNotificationSender": NotificationSender,
    "FakeOriginProbe": OriginProbe,
    "FakePeerClient": PeerClient,
    "FakeReportStream": ReportStream,
    "MemoryIncoming": Incoming,
    "MemorySource": Source,
    "_Client": SmallFileClient,
}

WITHOUT_INTERFACE = {"FakeCluster", "FakeListing", "FakeMulticast", "FakeSite", "FakeSmallFiles"}
"""These create or connect the fakes."""


def classes_of_fakes() -> dict[str, type]:
    modules = [import_module(f"{fakes.__name__}.{module.name}") for module in pkgutil.iter_modules(fakes.__path__)]
    classes = [kind for module in modules for _, kind in inspect.getmembers(module, inspect.isclass)]
    return {kind.__name__: kind for kind in classes if kind.__module__.startswith(fakes.__name__)}


def shape_of(method) -> tuple[bool, list[tuple[str, object, bool]]]:
    """Return whether a method is awaited, and the name, kind and default of each parameter."""
    parameters = inspect.signature(method, annotation_format=Format.FORWARDREF).parameters.values()
    return inspect.iscoroutinefunction(method), [
        (one.name.lstrip("_"), one.kind, one.default is not one.empty) for one in parameters
    ]


def test_every_fake_names_its_interface() -> None:
    assert {name for name in classes_of_fakes() if name.startswith("Fake")} <= INTERFACES.keys() | WITHOUT_INTERFACE


@pytest.mark.parametrize(("name", "interface"), INTERFACES.items(), ids=INTERFACES)
def test_fake_has_the_methods_of_its_interface(name: str, interface: type) -> None:
    fake = classes_of_fakes()[name]
    members = get_protocol_members(interface) if is_protocol(interface) else vars(interface)
    public = [member for member in members if not member.startswith("_")]
    methods = [member for member in public if inspect.isfunction(getattr(interface, member, None))]
    fields = set(public) - set(methods)
    assert methods
    assert fields <= {*dir(fake), *fake.__static_attributes__}
    assert {method: hasattr(fake, method) and shape_of(getattr(fake, method)) for method in methods} == {
        method: shape_of(getattr(interface, method)) for method in methods
    }
