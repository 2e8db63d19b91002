# These are GitHub's runners, but they are newer than actionlint's own list.
self-hosted-runner:
  labels: [ubuntu-26.04, ubuntu-26.04-arm]
