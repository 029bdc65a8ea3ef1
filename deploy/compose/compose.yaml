# Starts three nodes with TLS on one machine, to try out a cluster, or to test an application with one. Don't use this file in
# production, because all nodes stop when the machine fails. For nodes on separate machines, use deploy/systemd, and for Kubernetes
# deploy/helm.
#
# Run these commands once, in this directory:
#
#   make -C ../.. build
#   ../../bin/limpet keygen > cluster.key
#   ../../bin/limpet tls init node-1=node-1,localhost,127.0.0.1 node-2=node-2,localhost,127.0.0.1 node-3=node-3,localhost,127.0.0.1
#   sudo chown -R 65532 cluster.key tls        # the ID of the user in the image
#   docker compose up --build --detach --wait
#
# Create a token with the role worker or client for each program, and set its environment:
#
#   docker compose exec node-1 limpet token create --role worker --token-file /var/lib/limpet/admin.token
#   HATCHET_CLIENT_HOST_PORT=ipv4:127.0.0.1:7077,127.0.0.1:7177,127.0.0.1:7277
#   HATCHET_CLIENT_TLS_ROOT_CA_FILE=tls/ca.crt HATCHET_CLIENT_TLS_SERVER_NAME=limpet
#
# With this list, the SDK for TypeScript starts runs only through node-1. docs/cluster/proxy.md shows one address for all nodes.
name: limpet

x-node: &node
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
  image: limpet
  command: ["server"]
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  healthcheck:
    test: ["CMD", "/usr/local/bin/limpet", "check", "--node", "--healthcheck", "--timeout", "4s"]
    interval: 10s
    timeout: 5s
    retries: 3
    start_period: 30s
    start_interval: 1s

x-settings: &settings
  LIMPET_CLUSTER_KEY_FILE: /run/secrets/cluster.key
  LIMPET_BOOTSTRAP_EXPECT: "3"
  LIMPET_BROADCAST_ADDRESS: ipv4:127.0.0.1:7077,127.0.0.1:7177,127.0.0.1:7277
  LIMPET_SERVER_URL: https://127.0.0.1:8888
  LIMPET_TLS_CERT: /run/secrets/node.crt
  LIMPET_TLS_KEY: /run/secrets/node.key
  # For limpet commands in the containers, such as the health checks.
  LIMPET_ADDR: 127.0.0.1:7077
  LIMPET_TLS_CA: /run/secrets/ca.crt

services:
  node-1:
    <<: *node
    hostname: node-1
    environment:
      <<: *settings
      LIMPET_NAME: node-1
      LIMPET_JOIN: node-2:7946,node-3:7946
    ports: ["127.0.0.1:7077:7077", "127.0.0.1:8888:8888"]
    volumes: ["node-1:/var/lib/limpet"]
    secrets: [cluster.key, ca.crt, {source: node-1.crt, target: node.crt}, {source: node-1.key, target: node.key}]
  node-2:
    <<: *node
    hostname: node-2
    environment:
      <<: *settings
      LIMPET_NAME: node-2
      LIMPET_JOIN: node-1:7946,node-3:7946
    ports: ["127.0.0.1:7177:7077", "127.0.0.1:8988:8888"]
    volumes: ["node-2:/var/lib/limpet"]
    secrets: [cluster.key, ca.crt, {source: node-2.crt, target: node.crt}, {source: node-2.key, target: node.key}]
  node-3:
    <<: *node
    hostname: node-3
    environment:
      <<: *settings
      LIMPET_NAME: node-3
      LIMPET_JOIN: node-1:7946,node-2:7946
    ports: ["127.0.0.1:7277:7077", "127.0.0.1:9088:8888"]
    volumes: ["node-3:/var/lib/limpet"]
    secrets: [cluster.key, ca.crt, {source: node-3.crt, target: node.crt}, {source: node-3.key, target: node.key}]

volumes:
  node-1:
  node-2:
  node-3:

secrets:
  cluster.key: {file: ./cluster.key}
  ca.crt: {file: ./tls/ca.crt}
  node-1.crt: {file: ./tls/node-1.crt}
  node-1.key: {file: ./tls/node-1.key}
  node-2.crt: {file: ./tls/node-2.crt}
  node-2.key: {file: ./tls/node-2.key}
  node-3.crt: {file: ./tls/node-3.crt}
  node-3.key: {file: ./tls/node-3.key}
