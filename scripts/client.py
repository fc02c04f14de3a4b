#!/usr/bin/env python3
"""Run the command line of this checkout, as in `scripts/client.py status`. It is the same as `ariacluster status`."""

import os
import subprocess
import sys
from pathlib import Path

root = Path(__file__).resolve().parent.parent
if exit_code := subprocess.call([root / "scripts/setup"]):
    sys.exit(exit_code)
program = root / ".venv/bin/ariacluster"
os.execv(program, [program, *sys.argv[1:]])
