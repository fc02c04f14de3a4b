"""Turn resources of the API into rows for the browser.

Entry point: `tasks.py` for the list of downloads; the other modules are named after their pages.

Invariants:
- Presenters are pure: they send no requests and don't use NiceGUI.
"""
