# The stages are defined in xtask/src and fetch most of their own tools. A stage that is
# skipped because of a missing tool fails its job.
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
    # The stages compare against Debian's etcd and create namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-go@v5
        with:
          go-version: stable
      - run: apt-get update && apt-get install -y iproute2
      - run: cargo xtask ci --no-skips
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
    strategy:
      fail-fast: false
      matrix:
        stage:
          - advisories
          - clients
          - operations
          - tutorials
          - simulator
          - properties
          - memory-safety
          - fuzz
          - faults
          - overload
          - release
          - virtual-machines
          - other-machines
        machine: [ubuntu-24.04]
        include:
          - { stage: release, machine: ubuntu-24.04-arm }
          # This stage needs cgroups v1, which GitHub-hosted runners lack. Register a runner booted
          # with systemd.unified_cgroup_hierarchy=0.
          - { stage: kubernetes, machine: self-hosted }
    runs-on: ${{ matrix.machine }}
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 240
    steps:
      # Two stages need the git history to build the previous release.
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
          btrfs-progs buildah chromium debootstrap default-jdk-headless e2fsprogs iproute2 kmod maven
          musl-tools nbdkit nftables npm python3-venv qemu-system-x86 qemu-user strace systemd valgrind xfsprogs
      - if: matrix.stage == 'other-machines'
        run: apt-get install -y gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: cargo xtask nightly --no-skips ${{ matrix.stage }}
  # Each runner starts from a random seed, so no coordination is needed.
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
