# Three nodes with automatic failover. Port 6379 always reaches the leader.
#
#   openssl rand -hex 24 > packaging/docker/password
#   openssl rand -hex 24 > packaging/docker/peer-secret
#   docker compose -f packaging/docker/compose.replica-set.yaml up
name: corewheel-replica-set

x-node: &node
  build:
    context: ../..
    dockerfile: packaging/docker/Dockerfile
  environment:
    COREWHEEL_MAXMEMORY: 1gb
    COREWHEEL_REQUIREPASS_FILE: /run/secrets/password
    COREWHEEL_PEER_SECRET_FILE: /run/secrets/peer-secret
    COREWHEEL_PEER_LISTEN: 0.0.0.0:7379
    COREWHEEL_PEERS: node1:7379,node2:7379,node3:7379
    COREWHEEL_SQL_PORT: "5433"
    COREWHEEL_ETCD_PORT: "2379"
    COREWHEEL_GRPC_PORT: "9379"
    COREWHEEL_RCP_PORT: "7401"
  # Further settings, encryption keys and S3 credentials.
  env_file: [{path: ./corewheel.env, required: false}]
  secrets: [password, peer-secret]
  # Docker's default profile blocks io_uring.
  security_opt: [seccomp=./seccomp.json]
  ulimits: {nofile: 1048576, memlock: -1}
  restart: unless-stopped
  stop_grace_period: 1m

services:
  node1:
    <<: *node
    command: server --peer-advertise node1:7379
    ports: ["127.0.0.1:8379:8379"]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    command: server --peer-advertise node2:7379
    ports: ["127.0.0.1:8380:8379"]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    command: server --peer-advertise node3:7379
    ports: ["127.0.0.1:8381:8379"]
    volumes: ["data3:/data"]
  leader:
    image: haproxy:3.4-alpine
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:${SQL_PORT:-5433}:5433"
      - "127.0.0.1:${ETCD_PORT:-2379}:2379"
      - "127.0.0.1:${GRPC_PORT:-9379}:9379"
      - "127.0.0.1:${RCP_PORT:-7401}:7401"
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    restart: unless-stopped

secrets:
  password: {file: "${PASSWORD_FILE:-./password}"}
  peer-secret: {file: "${PEER_SECRET_FILE:-./peer-secret}"}

volumes:
  data1:
  data2:
  data3:
