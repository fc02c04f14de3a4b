"""Read the key of an SFTP server, and ask it how to log in.

Entry point: `handshake.py` reads a server's key from the connection, and `login_methods.py` asks a server whether it takes
passwords. `gateway/ftp_tunnel.py` applies them to aria2's connections and to those that list a folder.

Invariants:
- Each connection is checked by itself, whichever SSH client makes it. So the key can't change between a check and its use.
- A server gets a login only with a known key: the gateway holds back the rest of a connection until the cluster has its key
  (`logins/known_keys.py`).
"""
