# An application that creates its Aurora clusters through the RDS API, with Sixfold and moto. No port is published.
# docs/operate/container.md#the-rds-api-from-other-containers explains this file.

services:
  app:
    build: {context: ., args: {BASE: "${BASE:-python:3.11-slim-bookworm}"}}
    depends_on:
      sixfold: {condition: service_healthy}
    environment:
      AWS_ENDPOINT_URL: http://sixfold:5457
      AWS_ACCESS_KEY_ID: test
      AWS_SECRET_ACCESS_KEY: test
      AWS_DEFAULT_REGION: eu-central-1
      AWS_EC2_METADATA_DISABLED: "true"

  sixfold:
    image: ${SIXFOLD_IMAGE:-sixfold}
    command: --readers 0 --api 0.0.0.0:5457 --access-key test:test --allow-weak-access-key --aws-fallback http://moto:5000
    depends_on: [moto]
    environment:
      POSTGRES_PASSWORD: example
      # Each endpoint and instance gets an address in the upper half of this network's subnet.
      SIXFOLD_ENDPOINT_NETWORK: auto
    devices: ["/dev/fuse"]
    cap_add: [SYS_ADMIN, NET_ADMIN]
    security_opt: ["apparmor:unconfined"]
    stop_grace_period: 1m

  # Answers the AWS services that Sixfold does not have, such as EC2, IAM and KMS.
  moto:
    image: ${MOTO_IMAGE:-motoserver/moto}
