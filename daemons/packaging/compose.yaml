# One master and two chunkservers on one machine, from the image of the Containerfile.
#
#   docker compose up -d
#   docker compose exec master mooseng status
#
# `mooseng init` leaves the administrator's credential in the volume `credentials`, and the chunkservers join with it.
# On another machine, give a chunkserver MOOSENG_CLUSTER__TOKEN instead.
name: mooseng

x-daemon: &daemon
  image: mooseng
  pull_policy: never
  restart: unless-stopped
  cap_drop: [ALL]
  environment:
    MOOSENG_CLUSTER__MASTERS: master

services:
  master:
    <<: *daemon
    command: [sh, -ec, "test -e /var/lib/mooseng/superblock || mooseng init; exec mooseng-master"]
    volumes: ["master:/var/lib/mooseng", "credentials:/credentials"]
  chunkserver1:
    <<: *daemon
    command: [mooseng-chunkserver]
    depends_on: [master]
    volumes: ["chunks1:/var/lib/mooseng-chunkserver", "credentials:/credentials"]
  chunkserver2:
    <<: *daemon
    command: [mooseng-chunkserver]
    depends_on: [master]
    volumes: ["chunks2:/var/lib/mooseng-chunkserver", "credentials:/credentials"]

volumes:
  master:
  chunks1:
  chunks2:
  credentials:
