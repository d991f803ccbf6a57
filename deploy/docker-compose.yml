# A deployment of three machines, one in each zone. `make compose-up` starts it; docs/operate/compose.md explains
# it.

x-machine: &machine
  image: sixfold-machine
  init: true
  restart: unless-stopped
  stop_grace_period: 1m
  # An instance mounts its volume through /dev/fuse, and keeps its engine in namespaces of its own.
  devices: ["/dev/fuse"]
  cap_add: [SYS_ADMIN]
  security_opt: ["apparmor:unconfined"]
  secrets: [password]
  environment:
    SIXFOLD_MACHINES: 172.28.1.11,172.28.2.12,172.28.3.13  # the first one creates the deployment and invites the others
    # These three apply only to a new deployment.
    SIXFOLD_ENGINE: ${SIXFOLD_ENGINE:-}
    SIXFOLD_ENGINE_VERSION: ${SIXFOLD_ENGINE_VERSION:-}
    SIXFOLD_COPIES: ${SIXFOLD_COPIES:-}

services:
  machine1:
    <<: *machine
    build: {context: .., dockerfile: deploy/Dockerfile, target: machine, args: {BASE: "${BASE:-python:3.11-slim-bookworm}"}}
    command: --az az1 --listen 172.28.1.11 --api 0.0.0.0:5457
    networks: {region: {ipv4_address: 172.28.1.11}}
    volumes: ["az1:/data", "invitations:/invitations"]

  machine2:
    <<: *machine
    command: --az az2 --listen 172.28.2.12 --api 0.0.0.0:5457
    networks: {region: {ipv4_address: 172.28.2.12}}
    volumes: ["az2:/data", "invitations:/invitations"]

  machine3:
    <<: *machine
    command: --az az3 --listen 172.28.3.13 --api 0.0.0.0:5457
    networks: {region: {ipv4_address: 172.28.3.13}}
    volumes: ["az3:/data", "invitations:/invitations"]

  # Optional: DNS for cluster.sixfold and reader.sixfold, and the endpoints at an address outside the zones.
  endpoints:
    image: sixfold-machine
    init: true
    restart: unless-stopped
    entrypoint: [sh, -c, 'until [ -e /az1/machine/control-planes ]; do sleep 1; done; exec python -P -m endpoints "$$@"', sh]
    command: >-
      --id endpoints --dir /data --host 172.28.0.11 --names 0.0.0.0:53
      --control /az1/machine/control-planes --tls /az1/machine/tls
    networks: {region: {ipv4_address: 172.28.0.11}}
    volumes: ["endpoints:/data", "az1:/az1:ro"]

networks:
  region:
    ipam: {config: [{subnet: 172.28.0.0/16}]}

volumes: {az1: , az2: , az3: , endpoints: , invitations: }

secrets:
  password: {file: ./password}
