"""The check that keeps the product's code plain."""

import pytest

from tests.support.plain_code import check_browser_source, check_source


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("x = 1 if a else 2 if b else 3", "one decision"),
        ("x = f(1 if a else 2) if b else 3", "one decision"),
        ("for x in items if wanted else (): pass", "before the loop"),
        ("y = [x for x in (items if wanted else ())]", "before the loop"),
        ("y = [one for one in items]", "`one`"),
        ("key = lambda one: 1", "`one`"),
        ("class _A:\n  def __init__(self, a, b, c, d, e, f, g, h, i, j, *, k): pass", "11 arguments"),
        ("@dataclass\nclass _A:\n" + "  field: int\n" * 11 + "  def run(self): pass", "11 arguments"),
        ("def run(): pass", "Say what `run`"),
        ('class A:\n  """A thing."""\n  def run(self): pass', "Say what `A.run`"),
        ('def _run():\n  """It has if a mirror has."""', "Begin with"),
        ('LIMIT = 3\n"""What is allowed."""', "Begin with"),
        ('class A:\n  """A copy. `job`: stays set."""\n  job: str', "`job` at the field"),
    ],
)
def test_packed_code_is_found(source: str, advice: str) -> None:
    [finding] = check_source(source)
    assert advice in finding.advice


@pytest.mark.parametrize("source", ['routes = Path("/proc/net/route")', 'sync = getattr(os, "fdatasync", None)'])
def test_only_the_host_package_may_know_the_system(source: str) -> None:
    [finding] = check_source(source, "ariacluster_node.main")
    assert "ariacluster.host" in finding.advice
    assert check_source(source, "ariacluster.host.linux.files") == []


@pytest.mark.parametrize(
    ("source", "advice"),
    [("x" * 121, "120 characters"), ("x\n" * 801, "800 lines"), ("  template: `<p></p>`,", "`.vue` file")],
    ids=["width", "length", "template"],
)
def test_unreadable_browser_code_is_found(source: str, advice: str) -> None:
    [finding] = check_browser_source(source)
    assert advice in finding.advice


def test_browser_code_at_the_limits_passes() -> None:
    assert check_browser_source(f"{'…' * 120}\n" * 800) == []


def test_plain_code_passes() -> None:
    source = '''
class Copy:
    """The files of a task in one folder."""

    job: str
    """The id of the transfer."""

    def _names(self):
        return [file.name if file else "" for file in self.files if file.is_done]
'''
    assert check_source(source) == []
