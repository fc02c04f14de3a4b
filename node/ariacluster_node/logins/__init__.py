"""Remembered logins: passwords, tokens and cookies that the cluster keeps for a server, and gives to its downloads.

Entry point: `remembered.RememberedLogins`. The logins are a cluster setting, which `changes.py` edits.

Invariants:

- A login never becomes part of a task. Each request looks it up, so forgetting, renewing or unlocking acts at once.
- It goes only to its scheme, host and port, and only for a link that a trusted user has given there, or for that folder's
  server (`OriginSession.login_for`). The links in a torrent or Metalink are not the user's.
- The cookies that a server sets in answer to it are sent exactly when it is (`Cookies.of_login`).
- Once its server has refused it, no node sends it until a user renews or retries it. Its downloads wait, and don't fail.
"""
