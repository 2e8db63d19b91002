# openssl rand -hex 24 > packaging/docker/password
# docker compose -f packaging/docker/compose.yaml up
services:
  corewheel:
    build:
      context: ../..
      dockerfile: packaging/docker/Dockerfile
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:8379:8379"
      - "127.0.0.1:${SQL_PORT:-5433}:5433"
      - "127.0.0.1:${ETCD_PORT:-2379}:2379"
      - "127.0.0.1:${GRPC_PORT:-9379}:9379"
      - "127.0.0.1:${RCP_PORT:-7401}:7401"
    volumes:
      - data:/data
    environment:
      COREWHEEL_MAXMEMORY: 1gb
      COREWHEEL_REQUIREPASS_FILE: /run/secrets/corewheel_password
      COREWHEEL_SQL_PORT: "5433"
      COREWHEEL_ETCD_PORT: "2379"
      COREWHEEL_GRPC_PORT: "9379"
      COREWHEEL_RCP_PORT: "7401"
    # Further settings, encryption keys and S3 credentials.
    env_file: [{path: ./corewheel.env, required: false}]
    secrets:
      - corewheel_password
    # Docker's default profile blocks io_uring. Without this one the server falls back to epoll, which uses slightly more CPU.
    security_opt:
      - seccomp=./seccomp.json
    ulimits:
      nofile: 1048576
      memlock: -1
    stop_grace_period: 1m

secrets:
  corewheel_password:
    file: ${PASSWORD_FILE:-./password}

volumes:
  data:
