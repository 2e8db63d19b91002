# Runs one command in the environment that the CI scripts need: Debian 12, root, Rust, Node.js and micromamba.
name: Debian job

on:
  workflow_call:
    inputs:
      name:
        description: Names the job and its artifact.
        type: string
        required: true
      command:
        description: Bash code to run in the repository's root.
        type: string
        required: true
      artifact:
        description: The directory to upload.
        type: string
        default: target/ci/logs
      runner:
        description: The runner's label, which decides the architecture.
        type: string
        default: ubuntu-26.04
      docker:
        description: Whether the command needs the runner's Docker engine.
        type: boolean
        default: false

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  run:
    name: ${{ inputs.name }}
    runs-on: ${{ inputs.runner }}
    timeout-minutes: 300
    container:
      # Pinned, because a new Rust release adds lints.
      image: rust:1.100-bookworm
      # --privileged allows io_uring, mounts and network namespaces. --init reaps the children of killed servers.
      options: --privileged --init --ulimit memlock=-1
      # Loop devices that are created after the container starts appear only in the host's /dev.
      volumes:
        - /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # `ci/full upgrade` builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - name: Set up Git and Rust
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - name: Install the Docker client
        if: inputs.docker
        # Fails if the engine is unreachable, where `ci/full image` would only report a skip.
        run: |
          source ci/lib/tools.sh
          conda_install docker-cli 29.5.2
          echo "$TOOLS/docker-cli/bin" >>"$GITHUB_PATH"
          "$TOOLS/docker-cli/bin/docker" info
      - name: Run
        env:
          JOB_COMMAND: ${{ inputs.command }}
        run: bash -euo pipefail -c "$JOB_COMMAND"
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: ${{ inputs.name }}
          path: ${{ inputs.artifact }}
          # A rerun replaces the artifact of the failed attempt.
          overwrite: true
