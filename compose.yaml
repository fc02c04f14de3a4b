# A cluster of three nodes on this machine: `docker compose up -d`. The API is at http://localhost:8000, the web app at
# http://localhost:8080. `docker compose exec node1 ariacluster status` shows the cluster.
#
# Only this machine can reach it, and all its users have full access without a token. To let other machines connect, write
# PUBLISHED_ON=0.0.0.0 in a file `.env`. Then every browser needs a code, and every program a token, also on this machine.
# Don't change the ports below instead. `.env` may also set ARIACLUSTER_PASSWORD and ARIACLUSTER_JOIN_SECRET.
#
# A real cluster has one node per machine: see compose.node.yaml.

x-container: &container
  image: ariacluster
  build: .
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s    # time to leave the cluster and save the running downloads
  tmpfs: [/tmp]
  depends_on:
    join-secret: {condition: service_completed_successfully}

x-settings: &settings
  ARIACLUSTER_CLUSTER: compose
  ARIACLUSTER_PASSWORD: ${ARIACLUSTER_PASSWORD:-}
  ARIACLUSTER_JOIN_SECRET: ${ARIACLUSTER_JOIN_SECRET:-}
  ARIACLUSTER_JOIN_SECRET_FILE: /secret/join-secret

services:
  # Writes the secret with which the nodes join each other, and exits. It takes the one from `.env`, or generates one once.
  join-secret:
    <<: *container
    environment: *settings
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["join-secret:/secret"]
    entrypoint:
      - python
      - -Ic
      - |
        import os, pathlib, secrets
        file = pathlib.Path(os.environ["ARIACLUSTER_JOIN_SECRET_FILE"])
        saved = file.read_text() if file.exists() else ""
        secret = os.environ["ARIACLUSTER_JOIN_SECRET"] or saved or secrets.token_hex(32)
        if secret != saved:
            file.write_text(secret)

  # The nodes join by name, because multicast may not work between containers.
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *settings
      ARIACLUSTER_MDNS: "false"    # with no cluster to look for, this node creates one
      ARIACLUSTER_PUBLISHED_ON: ${PUBLISHED_ON:-127.0.0.1}
    ports: ["${PUBLISHED_ON:-127.0.0.1}:8000:8000", "${PUBLISHED_ON:-127.0.0.1}:8080:8080"]
    volumes: ["node1-data:/data", "node1-downloads:/downloads", "join-secret:/secret:ro"]

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *settings
      ARIACLUSTER_JOIN: node1,node3
    volumes: ["node2-data:/data", "node2-downloads:/downloads", "join-secret:/secret:ro"]

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *settings
      ARIACLUSTER_JOIN: node1,node2
    volumes: ["node3-data:/data", "node3-downloads:/downloads", "join-secret:/secret:ro"]

volumes:
  join-secret:
  node1-data:
  node1-downloads:
  node2-data:
  node2-downloads:
  node3-data:
  node3-downloads:
