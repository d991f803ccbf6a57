# The layout of release 0.1.0: one container for each process. `make compose-up` starts it where its volumes exist,
# or with SIXFOLD_COMPOSE=processes (docs/operate/compose.md).
#
# The third number of an address is the zone: 172.28.1.x is az1. To cut a container off:
#     docker network disconnect deploy_region $(deploy/compose.sh ps -q s5)

x-process: &process
  image: sixfold-process
  init: true
  restart: unless-stopped
  networks: [region]

x-instance: &instance
  image: sixfold-process
  init: true  # PID 1 cannot be killed from within its container, and an instance that hangs must be
  restart: unless-stopped
  # An instance mounts its volume through /dev/fuse, and keeps PostgreSQL in namespaces of its own.
  devices: ["/dev/fuse"]
  cap_add: [SYS_ADMIN]
  security_opt: ["apparmor:unconfined"]
  secrets: [password]

services:
  control:
    <<: *process
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      target: process
      args:
        BASE: "${BASE:-python:3.11-slim-bookworm}"
    volumes: ["control:/data"]
    networks: {region: {ipv4_address: 172.28.0.10}}
    command: >-
      control_plane --id control --dir /data --listen 0.0.0.0:5450 --metrics 0.0.0.0:5470
      --node s1,az1,s1:5451
      --node s2,az1,s2:5451
      --node s3,az2,s3:5451
      --node s4,az2,s4:5451
      --node s5,az3,s5:5451
      --node s6,az3,s6:5451
      --instance db1,az1,db1:5460,172.28.1.11:5440
      --instance db2,az2,db2:5460,172.28.2.12:5440
      --instance db3,az3,db3:5460,172.28.3.13:5440
      --reader-endpoint 172.28.0.11:5441

  # Names with a TTL of 5 s (cluster.sixfold, reader.sixfold, db1.sixfold), and the reader endpoint.
  endpoints:
    <<: *process
    volumes: ["endpoints:/data"]
    networks: {region: {ipv4_address: 172.28.0.11}}
    command: endpoints --id endpoints --dir /data --control control:5450 --names 0.0.0.0:53

  # AWS's tools and the console (docs/aws/rds-api.md). It writes its access key to /data/credentials.
  api:
    <<: *process
    volumes: ["api:/data"]
    networks: {region: {ipv4_address: 172.28.0.12}}
    command: api --id api --dir /data --listen 0.0.0.0:5457 --control control:5450

  s1:
    <<: *process
    volumes: ["s1:/data"]
    networks: {region: {ipv4_address: 172.28.1.1}}
    command: storage_node --id s1 --az az1 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  s2:
    <<: *process
    volumes: ["s2:/data"]
    networks: {region: {ipv4_address: 172.28.1.2}}
    command: storage_node --id s2 --az az1 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  s3:
    <<: *process
    volumes: ["s3:/data"]
    networks: {region: {ipv4_address: 172.28.2.3}}
    command: storage_node --id s3 --az az2 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  s4:
    <<: *process
    volumes: ["s4:/data"]
    networks: {region: {ipv4_address: 172.28.2.4}}
    command: storage_node --id s4 --az az2 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  s5:
    <<: *process
    volumes: ["s5:/data"]
    networks: {region: {ipv4_address: 172.28.3.5}}
    command: storage_node --id s5 --az az3 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  s6:
    <<: *process
    volumes: ["s6:/data"]
    networks: {region: {ipv4_address: 172.28.3.6}}
    command: storage_node --id s6 --az az3 --dir /data --listen 0.0.0.0:5451 --metrics 0.0.0.0:5470

  db1:
    <<: *instance
    volumes: ["db1:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.1.11}}
    command: >-
      db_instance --id db1 --az az1 --dir /data --control control:5450 --listen 0.0.0.0:5460
      --metrics 0.0.0.0:5470 --sql 172.28.1.11:5440 --password-file /run/secrets/password --key-file /keys/credentials

  db2:
    <<: *instance
    volumes: ["db2:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.2.12}}
    command: >-
      db_instance --id db2 --az az2 --dir /data --control control:5450 --listen 0.0.0.0:5460
      --metrics 0.0.0.0:5470 --sql 172.28.2.12:5440 --password-file /run/secrets/password --key-file /keys/credentials

  db3:
    <<: *instance
    volumes: ["db3:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.3.13}}
    command: >-
      db_instance --id db3 --az az3 --dir /data --control control:5450 --listen 0.0.0.0:5460
      --metrics 0.0.0.0:5470 --sql 172.28.3.13:5440 --password-file /run/secrets/password --key-file /keys/credentials

  # The control plane starts additional readers, and the instances of clones, on these.
  machine1:
    <<: *instance
    volumes: ["machine1:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.1.20}}
    command: >-
      launcher --id machine1 --az az1 --host 172.28.1.20 --dir /data --control control:5450
      -- --password-file /run/secrets/password --key-file /keys/credentials

  machine2:
    <<: *instance
    volumes: ["machine2:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.2.20}}
    command: >-
      launcher --id machine2 --az az2 --host 172.28.2.20 --dir /data --control control:5450
      -- --password-file /run/secrets/password --key-file /keys/credentials

  machine3:
    <<: *instance
    volumes: ["machine3:/data", "api:/keys:ro"]
    networks: {region: {ipv4_address: 172.28.3.20}}
    command: >-
      launcher --id machine3 --az az3 --host 172.28.3.20 --dir /data --control control:5450
      -- --password-file /run/secrets/password --key-file /keys/credentials

networks:
  region:
    ipam: {config: [{subnet: 172.28.0.0/16}]}

volumes: {control: , endpoints: , api: , s1: , s2: , s3: , s4: , s5: , s6: , db1: , db2: , db3: , machine1: , machine2: , machine3: }

secrets:
  password: {file: ./password}
