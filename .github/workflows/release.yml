# Builds and publishes a release; see docs/internals/releasing.md. PyPI, npm and crates.io trust this file by its name.
name: Release

on:
  push:
    tags: ["v*"]
  # A rehearsal: builds and assembles every file, and uploads to no registry.
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-26.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - run: python3 ci/package/version.py
      - if: github.event_name == 'push'
        run: python3 ci/package/version.py --tag "$GITHUB_REF_NAME"

  checks:
    needs: version
    uses: ./.github/workflows/debian.yml
    with:
      name: checks
      command: bash .ci/run

  native:
    needs: version
    strategy:
      matrix:
        include:
          - {machine: x86_64, runner: ubuntu-26.04}
          - {machine: aarch64, runner: ubuntu-26.04-arm}
    uses: ./.github/workflows/debian.yml
    with:
      name: part-native-${{ matrix.machine }}
      runner: ${{ matrix.runner }}
      command: |
        source ci/lib/tools.sh
        apt_install dpkg-dev libclang-dev lintian python3
        bash ci/package/release
        bash ci/package/installed
      artifact: target/release-files

  image:
    needs: native
    strategy:
      matrix:
        include:
          - {machine: x86_64, runner: ubuntu-26.04}
          - {machine: aarch64, runner: ubuntu-26.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v8
        with:
          name: part-native-${{ matrix.machine }}
          path: target/release-files
      - run: bash ci/package/docker target/release-files
      - uses: actions/upload-artifact@v7
        with:
          name: part-image-${{ matrix.machine }}
          path: target/release-image
          overwrite: true

  portable:
    needs: version
    uses: ./.github/workflows/debian.yml
    with:
      name: part-portable
      command: bash ci/full --no-cache packages/publishing
      artifact: target/release-portable

  assemble:
    needs: [checks, native, image, portable]
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          path: target/parts
      - run: PYTHONPATH=ci python3 ci/package/contents.py target/release-all target/parts/*
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/release-all
          overwrite: true

  # Only the jobs from here on have credentials. They compile nothing, and upload only the assembled files.
  ghcr:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - uses: mamba-org/setup-micromamba@v3
        with: {init-shell: none, generate-run-shell: false}
      - run: |
          source ci/package/common.sh
          use_crane
          use_helm
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GITHUB_TOKEN"
          python3 -m package.publish "$RELEASE" image --repository ghcr.io/corewheel/corewheel
          python3 -m package.publish "$RELEASE" chart --repository ghcr.io/corewheel/charts
        env:
          GITHUB_TOKEN: ${{ github.token }}

  pypi:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - run: |
          source ci/package/common.sh
          use_twine
          python3 -m package.publish "$RELEASE" pypi --index-url https://pypi.org/simple --upload-url https://upload.pypi.org/legacy/

  npm:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      # Trusted publishing needs npm 11.5.1.
      - uses: actions/setup-node@v7
        with: {node-version: 26, registry-url: "https://registry.npmjs.org", package-manager-cache: false}
      - run: python3 -m package.publish "$RELEASE" npm --registry-url https://registry.npmjs.org

  crate:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-26.04
    # As in debian.yml, because only the Cargo that built the crate is sure to reproduce it.
    container: rust:1.100-bookworm
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - id: auth
        uses: rust-lang/crates-io-auth-action@v1
      - run: python3 -m package.publish "$RELEASE" crate --index-url https://index.crates.io --registry crates-io
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.auth.outputs.token }}

  maven:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-26.04
    timeout-minutes: 150
    environment: release
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - run: >-
          python3 -m package.publish "$RELEASE" maven
          --portal-url https://central.sonatype.com --repository-url https://repo.maven.apache.org/maven2
        env:
          MAVEN_CENTRAL_USERNAME: ${{ secrets.MAVEN_CENTRAL_USERNAME }}
          MAVEN_CENTRAL_PASSWORD: ${{ secrets.MAVEN_CENTRAL_PASSWORD }}
          MAVEN_GPG_KEY: ${{ secrets.MAVEN_GPG_KEY }}
          MAVEN_GPG_PASSPHRASE: ${{ secrets.MAVEN_GPG_PASSPHRASE }}

  latest:
    needs: [ghcr, pypi, npm, crate, maven]
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - uses: mamba-org/setup-micromamba@v3
        with: {init-shell: none, generate-run-shell: false}
      - run: |
          source ci/package/common.sh
          use_crane
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GITHUB_TOKEN"
          python3 -m package.publish "$RELEASE" latest --repository ghcr.io/corewheel/corewheel
        env:
          GITHUB_TOKEN: ${{ github.token }}

  # The release page appears last, so it exists only for a complete release.
  github:
    needs: latest
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: ./.github/actions/release-files
      - run: |
          python3 -m package.publish "$RELEASE" go --repository-url "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY"
          python3 -m package.publish "$RELEASE" github --repository-url "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY"
        env:
          GITHUB_TOKEN: ${{ github.token }}
