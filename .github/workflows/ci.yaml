# The stages are in tests/xtask/src/stages.rs, and fetch their own tools.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  ci:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    # The stages compare with Debian's etcd, and make namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - run: apt-get update && apt-get install -y iproute2
      - run: cargo xtask ci
  # The other stages need Linux.
  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-15
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --no-fail-fast
  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      # The stage `upgrade` builds the last release.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-go@v5
        with:
          go-version: stable
      - run: >-
          apt-get update && apt-get install -y
          buildah default-jdk-headless iproute2 maven musl-tools npm python3-venv strace systemd
          gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          debootstrap e2fsprogs kmod nbdkit qemu-system-x86 xfsprogs
      - run: cargo xtask nightly
  # Makes the arm64 files of a release, and runs members from their image.
  release-arm64:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04-arm
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: azure/setup-helm@v4
      - run: apt-get update && apt-get install -y buildah iproute2 musl-tools
      - run: cargo xtask nightly release
  # Each machine begins at a random seed, so they need not agree on anything.
  search:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        machine: [1, 2, 3, 4]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
      - run: cargo sim search --minutes 300
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ matrix.machine }}
          path: |
            target/failures
            target/timelines
