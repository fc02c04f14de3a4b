"""Turn resources of the API into rows for the browser: dictionaries with just the values that a Vue component shows.

Entry point: `tasks.py` for the list of downloads; the other modules are named after what they present.

Invariants:
- Presenters are pure: they send no requests and don't use NiceGUI.
"""
