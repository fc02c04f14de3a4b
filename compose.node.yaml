# The node of one real machine. docs/docker.md shows how to set OWNER and DOWNLOADS in the file `.env`.
#
# `docker compose logs node` shows a link that logs your first browser in. To let in a further browser or node, run
# `docker compose exec node ariacluster allow CODE` with the code that it shows.

services:
  node:
    image: ariacluster
    build: .
    network_mode: host        # nodes find each other by multicast
    user: ${OWNER:?Set OWNER=UID:GID in .env. The downloads will belong to this user.}
    env_file: .env            # settings, such as ARIACLUSTER_SLOTS=8
    volumes:
      - data:/data
      - type: bind            # the short syntax would create a missing folder, which would belong to root
        source: ${DOWNLOADS:?Set DOWNLOADS=FOLDER in .env. The folder must exist.}
        target: /downloads
    restart: unless-stopped
    stop_grace_period: 30s    # time to leave the cluster and save the running downloads
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

volumes:
  data:
    name: ariacluster-data    # the default name would change with the name of this folder
