"""Check the key of an SFTP server before it gets a login, and remember the keys for the whole cluster.

Entry point: `known_keys.py`. `handshake.py` reads a server's key from the connection, and `login_methods.py` asks a server
whether it takes passwords. `gateway/ftp_tunnel.py` applies them to aria2's connections and to those that list a folder.

Invariants:
- Each connection is checked by itself, whichever SSH client makes it. So the key can't change between a check and its use.
- A server gets a login only with a known key: the gateway holds back the rest of a connection until the state has its key.
- The first key in the log wins, and only an owner or `admin` replaces it. It is never dropped to make room.
"""
