"""Remember passwords, tokens and cookies for a server, and the keys of SFTP servers, for the whole cluster.

Entry point: `remembered.RememberedLogins` gives the logins to downloads. They are a cluster setting, which `changes.py` edits.
`known_keys.py` has the keys.

Invariants:
- A login never becomes part of a task. Each request looks it up, so forgetting, renewing or unlocking acts at once.
- It goes only to its scheme, host and port, and only for a link that a trusted user has given there, or for that folder's
  server (`OriginSession.login_for`). The links in a torrent or Metalink are not the user's.
- The cookies that a server sets in answer to it are sent exactly when it is (`Cookies.of_login`).
- Once its server has refused it, no node sends it until a user renews or retries it. Its downloads wait, and don't fail.
- A server's first key in the log wins, and only an owner or `admin` replaces it. It is never dropped to make room.
"""
