"""The runner behind .ci/run and ci/full. docs/internals/ci.md describes it."""
