"""The web app: a separate process, written with NiceGUI and Vue. `ui/README.md` describes the design.

Entry point: `main.py` reads the flags, and `app.py` serves the pages.

Invariants:
- The web app talks to its node only through `ariacluster.client`.
- The web app stores nothing. All lasting state is in the cluster, in the URL or in the browser.
"""
