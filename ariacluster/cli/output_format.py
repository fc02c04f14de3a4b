"""The values of `--output`. They are kept out of `output.py`, so that `--help` need not load that."""

from typing import Literal

OutputFormat = Literal["table", "json", "ndjson"]
"""`table` is for people. For scripts, `json` prints one document, and `ndjson` prints one object per line."""
