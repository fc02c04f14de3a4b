"""Fuzz each parser in its own process, looking for crashes, hangs and excessive memory use."""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

HANG_S = 5
MEMORY_MB = 700
MAX_BYTES = 65_536


def fuzz(name: str, rest: list[str]) -> None:
    """Fuzz in this process until libFuzzer exits."""
    import atheris

    with atheris.instrument_imports(include=["ariacluster"]):
        from tests.properties.fuzz.targets import feed
    atheris.Setup([sys.argv[0], *rest], lambda data: feed(name, data))
    atheris.Fuzz()


def main() -> int:
    from tests.properties.fuzz.targets import READERS, SEEDS

    parser = argparse.ArgumentParser(prog="scripts/fuzz", description=__doc__)
    parser.add_argument("readers", nargs="*", metavar="READER", help=f"any of {', '.join(READERS)}; default: all")
    parser.add_argument("--seconds", type=int, default=60, help="per target (default: 60)")
    wanted = parser.parse_args()
    if unknown := [name for name in wanted.readers if name not in READERS]:
        parser.error(f"unknown target {unknown[0]!r}")
    failed = []
    for name in wanted.readers or READERS:
        print(f"== {name}", flush=True)  # noqa: T201
        with tempfile.TemporaryDirectory(prefix=f"fuzz-{name}-") as corpus:
            for number, seed in enumerate(SEEDS[name]):
                Path(corpus, f"seed{number}").write_bytes(seed)
            limits = [f"-max_total_time={wanted.seconds}", f"-timeout={HANG_S}", f"-rss_limit_mb={MEMORY_MB}"]
            command = [
                sys.executable,
                "-m",
                "tests.properties.fuzz",
                "--one",
                name,
                corpus,
                f"-max_len={MAX_BYTES}",
                *limits,
            ]
            if subprocess.run([*command, "-print_final_stats=1", "-verbosity=0"], check=False).returncode:
                failed.append(name)
    if failed:
        print(f"failed: {', '.join(failed)}; the input is saved here as crash-*, timeout-* or oom-*")  # noqa: T201
    return 1 if failed else 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--one"]:
        fuzz(sys.argv[2], sys.argv[3:])
    else:
        sys.exit(main())
