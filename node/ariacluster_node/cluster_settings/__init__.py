"""The settings that hold for the whole cluster. They are a part of the replicated state.

Entry point: `service.SettingsService`. `ariacluster/domain/settings.py` declares the settings.

Invariants:
- A change is validated against the current settings, and is refused in the log if these have changed in the meantime.
- Secrets are encrypted before they enter the log, and are hidden in every response.
"""
