# docker compose -f packaging/docker/compose.yaml up
services:
  corewheel:
    build:
      context: ../..
      dockerfile: packaging/docker/Dockerfile
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:8379:8379"
    volumes:
      - data:/data
    environment:
      COREWHEEL_MAXMEMORY: 1gb
      COREWHEEL_REQUIREPASS_FILE: /run/secrets/corewheel_password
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
    file: ./password

volumes:
  data:
