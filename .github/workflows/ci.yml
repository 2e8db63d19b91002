name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  # Runs the nightly jobs on demand.
  workflow_dispatch:

permissions:
  contents: read

# A new commit cancels the run of its pull request. Other runs always finish.
concurrency:
  group: ${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  checks:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    uses: ./.github/workflows/debian.yml
    with:
      name: checks
      command: bash .ci/run

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        # Groups keep each job within the time limit. `.ci/run tests/pipeline` checks that they cover every section of ci/full.
        include:
          - name: simulator
            sections: simulator fuzz linearizability
          - name: raft-simulator
            sections: compression raft_simulator regions spill
          - name: async-groups
            sections: async_groups fill_leases memcached
          - name: faults
            sections: instructions e2e durable replica_faults resharding upgrade
          - name: redis
            sections: conformance abuse frameworks redis_tcl redis_py
          - name: services
            sections: etcd rstmdb search sdk connect
          - name: sql
            sections: sql console soak deployment kubernetes
          - name: packages
            sections: packages
          - name: arm
            sections: arm
          - name: distributed-sql
            sections: distributed_sql
          - name: coverage
            sections: coverage
          - name: image
            sections: image
    uses: ./.github/workflows/debian.yml
    with:
      name: ${{ matrix.name }}
      command: bash ci/full ${{ matrix.sections }}
      docker: ${{ matrix.name == 'image' }}
